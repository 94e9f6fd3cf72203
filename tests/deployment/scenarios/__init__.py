"""One module for each scenario. Its `run(lab)` raises if the scenario fails."""

NAMES = ("power_cut", "kubernetes", "compose", "systemd", "api_server")
"""The longest first, so that parallel runs end together."""

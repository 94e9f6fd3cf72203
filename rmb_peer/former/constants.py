"""Constants that no code uses any more; `runtime/former_names.txt` redirects their old import paths here."""

CHECK_ALONE_S = 3600.0
"""Seconds between the presence checks of a relay's only process, in earlier releases."""

WAITING_MAX = 100_000
"""Maximum number of publications in the reorder buffer, in earlier releases. Now only their size is limited."""

"""A named network whose relays agree on its directory and registry through a px log."""

"""The journal and data directory of a px member."""

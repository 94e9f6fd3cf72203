"""The directory of a named network at a relay: its store, its copy in memory, and what routing reads of it."""

"""Reading, showing and reloading of settings from flags, variables and files."""

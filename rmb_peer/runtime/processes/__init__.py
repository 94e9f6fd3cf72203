"""The start, signals, limits and end of this process and its children."""

"""Process-level utilities shared by all programs: logging, event loop, signals, tasks, settings, an LRU cache."""

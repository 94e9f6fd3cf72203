"""Compatibility code that this project does not use itself, kept for third-party programs that import it."""

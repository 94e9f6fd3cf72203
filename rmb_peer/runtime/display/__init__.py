"""Formatting of text that people read."""

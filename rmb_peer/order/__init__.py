"""Ordered lists: the same messages in the same sequence on every gateway of a group (docs/ordered-lists.md)."""

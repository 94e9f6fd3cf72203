"""Ordered lists: the same messages in the same sequence on every gateway of a group (docs/guides/ordered-lists.md)."""

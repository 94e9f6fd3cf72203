"""Ordered lists: total-order broadcast to every gateway of a group (docs/guides/ordered-lists.md)."""

"""A twin registry replicated across several relays through a px log (docs/guides/shared-registry.md)."""

"""One registry of twins that several relays keep in the log of a px cluster (docs/guides/shared-registry.md)."""

"""The checks of `rmb-peer doctor`: Redis, each relay, the registry, and test messages."""

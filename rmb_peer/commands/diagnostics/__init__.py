"""What `rmb-peer doctor` looks at: the store, each relay, the registry, and messages on their way."""

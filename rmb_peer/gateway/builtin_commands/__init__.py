"""The commands that the gateway serves itself."""

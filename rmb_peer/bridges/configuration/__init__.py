"""A bridge's settings, from a gateway's TOML file or from rhio's configuration."""

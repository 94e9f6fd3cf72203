"""The gateway's settings: their declaration, their values, and changes while it runs."""

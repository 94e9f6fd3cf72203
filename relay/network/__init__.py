"""A named network at a relay: its directory in Redis, the changes to it, and its exchange with the other relays."""

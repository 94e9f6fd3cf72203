"""A named network at a relay: who is a member, the changes to it, and the dealings with other relays and partners."""

"""Inbound federation: which posts and links of other relays are admitted."""

"""Outbound federation: outboxes, relay selection, and the transports to other relays."""

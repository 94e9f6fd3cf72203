"""Outbound federation: outboxes, relay selection, and the transports to other relays."""

from rmb_peer.runtime.former_names import keep_former_names

keep_former_names(__name__)

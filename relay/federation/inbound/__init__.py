"""Inbound federation: which posts and links of other relays are admitted."""

from rmb_peer.runtime.former_names import keep_former_names

keep_former_names(__name__)

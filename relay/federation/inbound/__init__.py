"""Inbound federation: envelopes received from other relays, by HTTP POST or over links."""

from rmb_peer.runtime.former_names import keep_former_names

keep_former_names(__name__)

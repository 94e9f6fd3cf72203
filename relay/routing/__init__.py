"""Routing of envelopes: to a local twin, to another relay, or back to the sender as an error."""

from rmb_peer.runtime.former_names import keep_former_names

keep_former_names(__name__)

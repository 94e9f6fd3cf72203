"""Delivery of envelopes to sessions connected to this or another relay process."""

from rmb_peer.runtime.former_names import keep_former_names

keep_former_names(__name__)

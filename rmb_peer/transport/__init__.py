"""Asyncio transport code shared by the gateway and the relay. The protocol rules are in `rmb_peer.protocol`."""

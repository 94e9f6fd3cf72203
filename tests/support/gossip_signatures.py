"""The verifier of publishers' signatures, for a gateway without guests and closed topics."""

from rmb_peer.gossip.signatures import SignatureVerifier
from rmb_peer.protocol.shares import share_of


def new_verifier(registry, renew, tasks, counts, received=lambda peer, message: None):
    return SignatureVerifier(
        registry, renew, tasks, counts, is_closed=lambda _: False, share=share_of, received=received
    )

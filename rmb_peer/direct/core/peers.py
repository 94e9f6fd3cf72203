"""Peer ids. A peer id is a twin id or, where there is no registry, a public key read as an integer."""

KEY_BYTES = 32
TWINS = 1 << 32
"""Exclusive upper bound on twin ids. A larger peer id is a public key read as an integer."""


def peer_of_key(key: bytes) -> int:
    """Return the peer id of a node that is known only by its public key."""
    return int.from_bytes(key, "big")


def key_of_peer(peer: int) -> bytes | None:
    """Return the public key that a peer id encodes, or None if the id is a twin id."""
    return None if peer < TWINS else peer.to_bytes(KEY_BYTES, "big")


def peer_name(peer: int) -> str:
    """Return a peer's display name: `twin N` or `node HEX`."""
    key = key_of_peer(peer)
    return f"twin {peer}" if key is None else f"node {key.hex()}"

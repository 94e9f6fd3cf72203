"""Tickets of closed topics (spec gossip 21), and those of swarms of iroh-gossip (spec gossip 4.3)."""

import base64

import pytest
from blake3 import blake3
from nacl.bindings import crypto_aead_xchacha20poly1305_ietf_encrypt

from rmb_peer.direct.core.addresses import Address
from rmb_peer.gossip.core.tickets import Ticket, TopicKeys
from rmb_peer.gossip.iroh_topic import read_ticket, ticket_text
from rmb_peer.protocol.errors import BadRequest, InvalidPayloadData

SECRET = bytes(range(32))
TICKET = Ticket("café", SECRET, (7, 2**32 - 1))

OF_RUST = (
    "aaaqeayeaudaocajbifqydiob4ibceqtcqkrmfyydenbwha5dypq"
    "cnj3ifsmtzccjtc6e7frkvsr5le4ujxuzoh5jhbvrwy2mewh7yybaeaqa7yaaaa6ttyc"
)
"""Printed by tests/direct/rust_node, with iroh-gossip 0.101."""


def test_the_bytes_are_those_of_the_specification():
    """Text, id, proof and cipher, each made a second time."""
    body = SECRET + bytes.fromhex("02 00000007 ffffffff") + "café".encode()
    text = "rmbtopic1" + base64.b32encode(body + blake3(body).digest()[:4]).decode().lower().strip("=")
    assert TICKET.to_text() == text
    assert Ticket.from_text(text.upper()) == TICKET
    derived = blake3(SECRET + "café".encode(), derive_key_context="rmb-topic-ticket-1").digest(96)
    keys, nonce = TopicKeys(TICKET), b"n" * 24
    assert keys.topic == derived[:32]
    assert keys.alias(7, 8) == derived[:16] + blake3(bytes.fromhex(f"{7:016}{8:016}"), key=derived[32:64]).digest(16)
    assert keys.seal(b"x", nonce) == nonce + crypto_aead_xchacha20poly1305_ietf_encrypt(b"x", b"", nonce, derived[64:])


def test_what_is_cut_off_or_changed_is_refused():
    """A mistyped ticket would otherwise be that of a topic in which nobody else is."""
    text, keys = TICKET.to_text(), TopicKeys(TICKET)
    for at in range(len(text) - 1):
        for wrong in (text[:at], *(text[:at] + other + text[at + 1 :] for other in "ab!é" if other != text[at])):
            with pytest.raises(BadRequest, match="ticket"):
                Ticket.from_text(wrong)
    sealed = keys.seal(b"x", bytes(24))
    for at in range(len(sealed)):
        with pytest.raises(InvalidPayloadData):
            keys.open(sealed[:at])


def test_tickets_of_iroh_gossip():
    """One of a real node is read and written byte for byte; relays and IPv6 survive; a part is refused."""
    topic, [node] = read_ticket(OF_RUST)
    assert (topic, node.addresses, node.relay) == (bytes(range(32)), ("127.0.0.1:42985",), "")
    assert ticket_text(topic, [node]) == OF_RUST
    nodes = [node, Address(SECRET, ("[2001:db8::1]:443",), "https://iroh.example.org/")]
    assert read_ticket(ticket_text(topic, nodes).upper()) == (topic, nodes)
    for at in range(len(OF_RUST)):
        with pytest.raises(ValueError, match="invalid or incomplete"):
            read_ticket(OF_RUST[:at])

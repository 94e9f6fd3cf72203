"""What a relay tells anyone about itself, and how the receiver verifies it (spec directory 5). No I/O.

The network's key has signed each entry. The relay's key signs the list with the receiver's nonce, so that a recorded
response is useless, also against a receiver that has no later entry.
"""

from collections.abc import Sequence
from typing import Any, NamedTuple, Self

from rmb_peer.protocol.delimited import delimited
from rmb_peer.protocol.directory.entry import Entry
from rmb_peer.protocol.directory.facts import PRIMARY_PLACE, Primary, Relay, Retirement, fact_of
from rmb_peer.protocol.directory.state import Directory
from rmb_peer.protocol.errors import BadRequest
from rmb_peer.protocol.signatures import SIGNATURE_BYTES, Signer, verify
from rmb_peer.protocol.twin_record import hex_field

NONCE_BYTES = 16

ENTRIES_MAX = 64


class RelayEntries(NamedTuple):
    """A verified response.

    Attributes:
        relay: the relay that has signed it, as its copy of the directory lists it.
        entries: first that relay's entry. If it is retired, also the primary, the other relays and the retirements.
    """

    relay: Relay
    entries: list[Entry]

    @classmethod
    def read(cls, body: Any, network_key: bytes, nonce: bytes) -> Self:
        """Verify a response, and leave out entries that are not about relays.

        Raises:
            BadRequest: it is malformed.
            InvalidSignature: it is of another network, or was not made for this nonce.
        """
        values = body.get("entries") if isinstance(body, dict) else None
        if not isinstance(values, list) or not 1 <= len(values) <= ENTRIES_MAX:
            raise BadRequest(f"expected 1 to {ENTRIES_MAX} `entries`")
        entries = [Entry.from_json(value) for value in values]
        for entry in entries:
            entry.verify(network_key)
        if not isinstance(relay := fact_of(entries[0]), Relay):
            raise BadRequest("the first entry must be a relay's")
        verify(hex_field(body, "signature", SIGNATURE_BYTES), _text(network_key, nonce, entries), relay.key)
        return cls(relay, [one for one in entries if isinstance(fact_of(one), Primary | Relay | Retirement)])


def signed_entries(directory: Directory, network_key: bytes, relay: Signer, nonce: bytes) -> dict[str, Any]:
    """Return the response of the relay that has the key `relay`."""
    places = [Relay(relay.account, "").place]
    if relay.account in directory.retired:
        places += [Retirement(relay.account).place, PRIMARY_PLACE, *(one.place for one in directory.relays.values())]
        places += [Retirement(key).place for key in sorted(directory.retired - {relay.account})]
    entries = [entry for entry in map(directory.get, places[:ENTRIES_MAX]) if entry is not None]
    signature = relay.sign(_text(network_key, nonce, entries))
    return {"entries": [entry.to_json() for entry in entries], "signature": signature.hex()}


def _text(network_key: bytes, nonce: bytes, entries: Sequence[Entry]) -> bytes:
    return delimited("rmb-relay-entries-1", network_key, nonce, *(entry.signature for entry in entries))

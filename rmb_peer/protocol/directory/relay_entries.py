"""What a relay tells anyone about itself, and how the receiver verifies it (spec directory 5). No I/O.

The signing key has signed each entry. The relay's key signs the list with the receiver's nonce, so that a recorded
response is useless, also against a receiver that has no later entry.
"""

from collections.abc import Sequence
from typing import Any, NamedTuple, Self

from rmb_peer.protocol.delimited import delimited
from rmb_peer.protocol.directory.entry import Entry
from rmb_peer.protocol.directory.facts import PRIMARY_PLACE, Primary, Relay, Retirement, fact_of
from rmb_peer.protocol.directory.keys import NetworkKeys
from rmb_peer.protocol.directory.keys_fact import KEYS_PLACE, Keys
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
        entries: first that relay's entry, and that of the keys if there is one. A retired relay adds its referral.
        keys: the keys that have verified them, which may be later than the receiver's.
    """

    relay: Relay
    entries: list[Entry]
    keys: NetworkKeys

    @classmethod
    def read(cls, body: Any, keys: NetworkKeys, nonce: bytes) -> Self:
        """Verify a response, and leave out entries that are not about relays or keys.

        Raises:
            BadRequest: it is malformed.
            InvalidSignature: it is of another network or a replaced signing key, or was not made for this nonce.
        """
        values = body.get("entries") if isinstance(body, dict) else None
        if not isinstance(values, list) or not 1 <= len(values) <= ENTRIES_MAX:
            raise BadRequest(f"expected 1 to {ENTRIES_MAX} `entries`")
        entries = [Entry.from_json(value) for value in values]
        keys = keys.after(entries)
        for entry in sorted(entries, key=lambda entry: entry.place != KEYS_PLACE):  # `OtherRecoveryKey` comes first
            keys.verify(entry)
        if not isinstance(relay := fact_of(entries[0]), Relay):
            raise BadRequest("the first entry must be a relay's")
        verify(hex_field(body, "signature", SIGNATURE_BYTES), _text(keys.network, nonce, entries), relay.key)
        kept = [one for one in entries if isinstance(fact_of(one), Keys | Primary | Relay | Retirement)]
        return cls(relay, kept, keys)


def about_relays(directory: Directory) -> list[Entry]:
    """Return the entries of the keys, the primary and the relays, then those of retired relays, the latest first."""
    places = [KEYS_PLACE, PRIMARY_PLACE, *(one.place for one in directory.relays.values())]
    retired = [(entry.version, key) for key in directory.retired if (entry := directory.get(Retirement(key).place))]
    for _, key in sorted(retired, reverse=True):
        places += [Retirement(key).place, Relay(key, "").place]  # a list that is cut must not revive a relay
    return list(filter(None, map(directory.get, places)))


def referral(directory: Directory, key: bytes) -> list[Entry]:
    """Return a retired relay's entry, its retirement and its successors; nothing for any other relay."""
    if key not in directory.retired:
        return []
    own = list(filter(None, map(directory.get, (Relay(key, "").place, Retirement(key).place))))
    return [*own, *(entry for entry in about_relays(directory) if entry not in own)][:ENTRIES_MAX]


def signed_entries(directory: Directory, network_key: bytes, relay: Signer, nonce: bytes) -> dict[str, Any]:
    """Return the response of the relay that has the key `relay`."""
    own = map(directory.get, (Relay(relay.account, "").place, KEYS_PLACE))
    entries = referral(directory, relay.account) or list(filter(None, own))
    signature = relay.sign(_text(network_key, nonce, entries))
    return {"entries": [entry.to_json() for entry in entries], "signature": signature.hex()}


def _text(network_key: bytes, nonce: bytes, entries: Sequence[Entry]) -> bytes:
    return delimited("rmb-relay-entries-1", network_key, nonce, *(entry.signature for entry in entries))

"""Decoding of on-chain twin records, and encoding of their relay field (spec tfchain 2, 4, 5). No I/O."""

from rmb_peer.protocol.errors import BadRequest
from rmb_peer.protocol.names import join_relays, split_relays
from rmb_peer.protocol.signatures import ACCOUNT_BYTES
from rmb_peer.protocol.twin import Twin
from rmb_peer.registry.tfchain.errors import RelayTextRefused
from rmb_peer.registry.tfchain.scale import BadScale, Reader

RELAY_BYTES_MAX = 1024
PK_BYTES_MAX = 128
ENTITIES_MAX = 100_000
"""Maximum accepted number of entries in the `entities` field of a twin's record on the chain.

That field is a list of ids and signatures, which the decoder reads and discards. The chain sets no limit; in practice
the list is empty.
"""

SIGNATURE_BYTES_MAX = 1024 * 1024
"""Maximum accepted size of a signature in the `entities` field of a twin's record on the chain.

That field is a list of ids and signatures, which the decoder reads and discards. The chain itself sets no limit.
"""

FREE_UNITS_AT = 16
"""Byte offset of the spendable balance in an account's record on tfchain (`System.Account`).

Four u32 fields precede the balance.
"""


_PK_BYTES = 33


def decode_twin(data: bytes) -> Twin:
    """Decode a twin's binary record, as found in the blockchain's `Twins` map or a `TwinStored` or `TwinUpdated` event.

    Raises:
        BadScale: the bytes are not a valid twin.
    """
    reader = Reader(data)
    twin_id = reader.u32()
    account = reader.take(ACCOUNT_BYTES)
    relay = reader.optional_text(RELAY_BYTES_MAX)
    for _ in range(reader.compact(ENTITIES_MAX)):
        reader.u32()
        reader.text(SIGNATURE_BYTES_MAX)
    pk = reader.optional_text(PK_BYTES_MAX)
    reader.end()
    if twin_id == 0:
        raise BadScale("the id is 0, which is not a valid twin id")
    return Twin(twin_id, account, _relays(relay), _public_key(pk))


def decode_twin_id(data: bytes | None) -> int | None:
    """Decode a twin id from the tfchain storage value `TwinIdByAccountID` or `TwinID`.

    Return `None` if the value is missing, or is 0, as in old versions of the chain's runtime.

    Raises:
        BadScale: the bytes are not a u32.
    """
    if data is None:
        return None
    reader = Reader(data)
    number = reader.u32()
    reader.end()
    return number or None


def decode_free_units(data: bytes) -> int:
    """Decode an account's spendable balance, in the chain's smallest units, from its on-chain `System.Account` record.

    Raises:
        BadScale: the value is too short.
    """
    reader = Reader(data)
    reader.take(FREE_UNITS_AT)
    return int.from_bytes(reader.take(16), "little")


def relay_text(relays: frozenset[str]) -> str | None:
    """Join relay names into the string that a twin's record on tfchain stores; return `None` if there are none.

    Raises:
        RelayTextRefused: the chain would reject the value.
    """
    if not relays:
        return None
    try:
        text = join_relays(relays)
    except BadRequest as error:
        raise RelayTextRefused(f"{error}; the chain keeps names only, without port") from None
    if len(text) > RELAY_BYTES_MAX:
        raise RelayTextRefused(f"the relays take {len(text)} characters, the chain keeps at most {RELAY_BYTES_MAX}")
    for relay in sorted(relays):
        if relay.startswith(".") or relay.endswith(".") or ".." in relay:
            raise RelayTextRefused(f"{relay!r} has a dot at an end or two in a row, which the chain refuses")
    return _without_quirk(relays, text)


def without_port(name: str) -> str:
    """Return a relay's name as the chain stores it."""
    return name if name.startswith("[") else name.partition(":")[0]


def chain_relays(relays: frozenset[str]) -> frozenset[str]:
    """Return relay names without ports, as the chain requires and the Rust gateway writes them (spec rmb 7.2).

    Raises:
        RelayTextRefused: the chain would reject one of the names.
    """
    names = frozenset(map(without_port, relays))
    relay_text(names)
    return names


def _without_quirk(relays: frozenset[str], text: str) -> str:
    """Reorder the relay names in the joined string `text`, if necessary for the chain to accept it.

    The chain rejects a string whose second character is a dot, so a name like `a.example.org` cannot come first. Raise
    `RelayTextRefused` if all names are of that form.
    """
    if text[1:2] != ".":
        return text
    first = next((relay for relay in sorted(relays) if relay[1:2] != "."), None)
    if first is None:
        raise RelayTextRefused(
            f"the chain refuses {text!r}: a name whose first label has one letter cannot stand first; "
            "list another relay besides, or use a longer name"
        )
    return "_".join([first, *sorted(relays - {first})])


def _relays(text: bytes | None) -> frozenset[str]:
    return frozenset() if text is None else split_relays(text.decode("ascii", "replace"))


def _public_key(raw: bytes | None) -> bytes | None:
    """Decode a twin's public encryption key (`pk`), or return `None` if the field is empty.

    A valid key has 33 bytes; old clients wrote them in hex (spec tfchain 5). An invalid key is returned unchanged, so
    that encryption fails. Returning `None` for it would send plaintext to a twin that wants encryption.
    """
    if not raw:
        return None
    if len(raw) == _PK_BYTES:
        return raw
    digits = raw.removeprefix(b"0x")
    if len(digits) == 2 * _PK_BYTES:
        try:
            return bytes.fromhex(digits.decode("ascii"))
        except ValueError:
            return raw
    return raw

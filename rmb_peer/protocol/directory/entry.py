"""A signed entry of a network's directory (spec directory 1).

Each entry is signed alone, so a copy can hold any subset, and entries can arrive in any order from any party.
"""

import re
from collections.abc import Iterable
from typing import Any, NamedTuple, Self

from rmb_peer.protocol.delimited import delimited
from rmb_peer.protocol.errors import BadRequest, InvalidSignature
from rmb_peer.protocol.signatures import SIGNATURE_BYTES, Ed25519Signer, verify
from rmb_peer.protocol.twin_record import hex_field, integer_field

NETWORK_KEY_BYTES = 32

EPOCH_MAX = 2**32 - 1
SEQUENCE_MAX = 2**53 - 1

VALUE_CHARS_MAX = 4096

ENTRY_BYTES_MAX = 2 * VALUE_CHARS_MAX + 1024
"""Maximum size of an entry as JSON. A typical one has 350 bytes."""

DIGEST_MODULUS = 2**48
"""A digest is a sum modulo this number, which keeps it exact in JSON and Lua."""

_CHANNEL = re.compile(r"[a-z0-9@][a-z0-9@._-]{0,127}")
_KEY = re.compile(r"[a-z0-9][a-z0-9@./_-]{0,255}")
_VALUE = re.compile(rf"[ -~]{{1,{VALUE_CHARS_MAX}}}")


class Version(NamedTuple):
    """The position of a change. Each promotion starts a new epoch, whose changes win over those of earlier ones."""

    epoch: int
    sequence: int

    def next(self, now_s: float) -> "Version":
        """Return the version of the next change in this epoch.

        The sequence is at least the time in milliseconds. So a primary that was restored, and has not heard of its own
        later changes yet, does not use their numbers again.
        """
        return Version(self.epoch, max(self.sequence + 1, int(now_s * 1000)))

    def promoted(self, now_s: float) -> "Version":
        """Return the first version of the next epoch."""
        return Version(self.epoch + 1, self.next(now_s).sequence)

    def is_possible(self, now_s: float) -> bool:
        """Return whether a relay accepts this version from others yet. A primary stays far below these limits.

        They grow with time, so there is always room for the next change, and do not depend on other entries.
        """
        return self.epoch <= 2**16 + now_s and self.sequence <= 2**52 + now_s * 1e6


BEFORE_ALL = Version(1, 0)
"""The version of an empty directory."""


class Place(NamedTuple):
    """What an entry is about. A directory holds one entry for each place.

    Attributes:
        channel: the part of the directory; a reader follows whole channels.
        key: unique within the channel.
    """

    channel: str
    key: str

    def __str__(self) -> str:
        return f"{self.channel} {self.key}"


class Entry(NamedTuple):
    """An entry. `value` is JSON text, signed as it is, so a release passes on entries that it does not understand."""

    place: Place
    version: Version
    value: str
    signature: bytes

    @classmethod
    def make(cls, signer: Ed25519Signer, place: Place, version: Version, value: str) -> Self:
        """Sign an entry with the network key.

        Raises:
            BadRequest: the entry exceeds a limit, so no reader would accept it.
        """
        signature = signer.sign(_text(signer.account, place, version, value))
        return cls.from_json(cls(place, version, value, signature).to_json())

    def verify(self, network_key: bytes) -> None:
        """Raise `InvalidSignature` unless the network key has signed this entry."""
        if not self.signature.startswith(b"e"):
            raise InvalidSignature("a directory entry needs an ed25519 signature")
        verify(self.signature, _text(network_key, self.place, self.version, self.value), network_key)

    def replaces(self, other: "Entry | None") -> bool:
        """Return whether this entry is later than another one for the same place. Copies merge by `facts.wins`."""
        return other is None or (self.version, self.signature) > (other.version, other.signature)

    @property
    def checksum(self) -> int:
        """This entry's share of its channel's digest."""
        return int.from_bytes(self.signature[1:7])

    def to_json(self) -> dict[str, Any]:
        """Return the JSON object of the REST API (schemas/registry.openapi.yaml)."""
        fields = self.place._asdict() | self.version._asdict()
        return fields | {"value": self.value, "signature": self.signature.hex()}

    @classmethod
    def from_json(cls, fields: Any) -> Self:
        """Parse the JSON object of the REST API, without verifying the signature.

        Raises:
            BadRequest: a field is missing or malformed.
        """
        if not isinstance(fields, dict):
            raise BadRequest("a directory entry must be a JSON object")
        return cls(
            Place(_text_field(fields, "channel", _CHANNEL), _text_field(fields, "key", _KEY)),
            Version(integer_field(fields, "epoch", EPOCH_MAX), integer_field(fields, "sequence", SEQUENCE_MAX)),
            _text_field(fields, "value", _VALUE),
            hex_field(fields, "signature", SIGNATURE_BYTES),
        )


def is_channel(text: str) -> bool:
    """Return whether `text` has the form of a channel's name."""
    return _CHANNEL.fullmatch(text) is not None


def digest_of(entries: Iterable[Entry]) -> int:
    """Return the digest of a channel's entries. Copies with equal digests need not exchange that channel."""
    return sum(entry.checksum for entry in entries) % DIGEST_MODULUS


def _text_field(fields: dict[str, Any], name: str, form: re.Pattern[str]) -> str:
    text = fields.get(name)
    if not isinstance(text, str) or not form.fullmatch(text):
        raise BadRequest(f"`{name}` of a directory entry is missing, too long or malformed")
    return text


def _text(network_key: bytes, place: Place, version: Version, value: str) -> bytes:
    return delimited("rmb-directory-1", network_key, *place, *version, value)

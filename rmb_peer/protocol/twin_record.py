"""Self-signed twin records, as stored by a relay-hosted registry.

The twin signs its id, version, relays and public key, so the host can neither alter a record nor serve it under another
id. Versions only increase, so a client that has seen a newer record detects a rollback. The host allocates ids: a
client presents a signed *claim* for its account, receives an id, and then signs the record.

Each signed field is prefixed by its 4-byte big-endian length, so field boundaries are unambiguous.
"""

from dataclasses import dataclass, replace
from typing import Any

from rmb_peer.protocol.address import TWIN_ID_MAX
from rmb_peer.protocol.delimited import delimited
from rmb_peer.protocol.encryption import PUBLIC_KEY_BYTES
from rmb_peer.protocol.errors import BadRequest
from rmb_peer.protocol.names import relay_set
from rmb_peer.protocol.signatures import ACCOUNT_BYTES, SIGNATURE_BYTES, Signer, verify
from rmb_peer.protocol.twin import PREKEY_BYTES_MAX, FormerRoot, Twin, WorkingKey
from rmb_peer.protocol.working_keys import KEYS_MAX, ROOTS_MAX, keys_text, verify_keys

VERSION_MAX = 2**53 - 1
"""Maximum version or timestamp in a twin record: the largest integer that all JSON readers keep exact.

See RFC 8259, section 6.
"""

_RECORD_LABEL = b"rmb-registry-record-1"
_CLAIM_LABEL = b"rmb-registry-claim-1"


@dataclass(frozen=True, slots=True)
class SignedTwin:
    """A twin's registry record, signed by the twin itself.

    Attributes:
        twin: the record; its version is at least 1.
        signature: 65 bytes, see `signatures`.
        keys_signature: a second signature, over the twin's delegated signing keys and previous accounts. It is
            separate, so that readers without support for those can still verify the rest.
    """

    twin: Twin
    signature: bytes
    keys_signature: bytes = b""

    def verify(self) -> None:
        """Verify that the record was signed by the twin's own account.

        Raises:
            InvalidSignature: a signature is invalid.
        """
        verify(self.signature, _record_bytes(self.twin), self.twin.account)
        if self.twin.keys or self.twin.roots:
            verify_keys(self.twin, self.keys_signature)

    def with_prekey(self, prekey: bytes) -> "SignedTwin":
        """Return a copy of the signed twin record with its prekey (the daily key to which senders encrypt) replaced by
        `prekey`.
        """
        return replace(self, twin=replace(self.twin, prekey=prekey))

    def to_json(self) -> dict[str, Any]:
        """Return the record as a JSON object for the REST API (schemas/registry_record.schema.json)."""
        twin = self.twin
        return {
            "id": twin.id,
            "account": twin.account.hex(),
            "relays": sorted(twin.relays),
            "pk": None if twin.public_key is None else twin.public_key.hex(),
            "version": twin.version,
            "signature": self.signature.hex(),
            **keys_to_json(twin),
            **({"keys_signature": self.keys_signature.hex()} if self.keys_signature else {}),
        }

    @classmethod
    def from_json(cls, value: Any) -> "SignedTwin":
        """Parse a record from its REST API JSON object, without verifying the signature.

        Raises:
            BadRequest: a field is missing or malformed; the message names it.
        """
        if not isinstance(value, dict):
            raise BadRequest("a twin record must be a JSON object")
        relays = value.get("relays")
        if not isinstance(relays, list) or not all(isinstance(relay, str) for relay in relays):
            raise BadRequest("`relays` must be a list of strings")
        public_key = None if value.get("pk") is None else hex_field(value, "pk", PUBLIC_KEY_BYTES)
        if public_key is not None and public_key[0] not in (2, 3):
            raise BadRequest("`pk` must be a compressed secp256k1 point: it starts with 02 or 03")
        twin = Twin(
            id=integer_field(value, "id", TWIN_ID_MAX),
            account=hex_field(value, "account", ACCOUNT_BYTES),
            relays=relay_set(relays),
            public_key=public_key,
            version=integer_field(value, "version", VERSION_MAX),
        )
        twin = with_keys_of_json(twin, value)
        keys_signature = hex_field(value, "keys_signature", SIGNATURE_BYTES) if twin.keys or twin.roots else b""
        return cls(twin, hex_field(value, "signature", SIGNATURE_BYTES), keys_signature)


def keys_to_json(twin: Twin) -> dict[str, Any]:
    """Return the JSON fields for a twin's delegated signing keys, previous accounts and prekey, omitting empty ones."""
    keys = [
        {"key": key.key.hex(), "from": key.from_s, "until": key.until_s, "consent": key.consent.hex()}
        for key in twin.keys
    ]
    roots = [{"account": root.account.hex(), "handover": root.handover.hex()} for root in twin.roots]
    return {name: value for name, value in (("keys", keys), ("roots", roots), ("prekey", twin.prekey.hex())) if value}


def with_keys_of_json(twin: Twin, value: dict[str, Any]) -> Twin:
    """Return a copy of `twin` with the `keys`, `roots` and `prekey` fields parsed from a JSON record.

    `keys` are the twin's delegated signing keys, and `roots` are its previous accounts.

    Raises:
        BadRequest: a field is malformed; the message names it.
    """
    keys = tuple(
        WorkingKey(
            hex_field(key, "key", ACCOUNT_BYTES),
            integer_field(key, "from", VERSION_MAX),
            integer_field(key, "until", VERSION_MAX),
            hex_field(key, "consent", SIGNATURE_BYTES),
        )
        for key in _objects(value, "keys", KEYS_MAX)
    )
    roots = tuple(
        FormerRoot(hex_field(root, "account", ACCOUNT_BYTES), hex_field(root, "handover", SIGNATURE_BYTES))
        for root in _objects(value, "roots", ROOTS_MAX)
    )
    return replace(twin, keys=keys, roots=roots, prekey=prekey_of_json(value) if "prekey" in value else b"")


def prekey_of_json(value: Any) -> bytes:
    """Return the bytes of a twin's signed prekey (its daily encryption key), decoded from the hexadecimal `prekey`
    field of a JSON object.

    Raises:
        BadRequest: the field is missing or malformed.
    """
    text = value.get("prekey") if isinstance(value, dict) else None
    if not isinstance(text, str) or len(text) > 2 * PREKEY_BYTES_MAX:
        raise BadRequest(f"`prekey` must be at most {2 * PREKEY_BYTES_MAX} hex digits")
    return hex_field(value, "prekey", len(text) // 2)


def sign_twin(twin: Twin, signer: Signer) -> SignedTwin:
    """Sign a record with the key of the twin it describes."""
    assert twin.account == signer.account
    keys_signature = signer.sign(keys_text(twin)) if twin.keys or twin.roots else b""
    return SignedTwin(twin, signer.sign(_record_bytes(twin)), keys_signature)


def sign_claim(signer: Signer, audience: str) -> bytes:
    """Sign a claim: a proof of account ownership, with which a registry is asked to allocate a twin id.

    Args:
        signer: the account's signing key.
        audience: the registry's name, `host` or `host:port`, so that the claim cannot be replayed elsewhere.
    """
    return signer.sign(delimited(_CLAIM_LABEL, signer.account, audience.encode()))


def verify_claim(signature: bytes, account: bytes, audience: str) -> None:
    """Verify the signature of a claim: a request for a twin id (see `sign_claim`).

    `account` is the requester's public key, and `audience` is the name of the registry.

    Raises:
        InvalidSignature: this account did not sign the request for this registry.
    """
    verify(signature, delimited(_CLAIM_LABEL, account, audience.encode()), account)


def _record_bytes(twin: Twin) -> bytes:
    relays = [relay.encode() for relay in sorted(twin.relays)]
    key = [b""] if twin.public_key is None else [b"pk", twin.public_key]
    return delimited(
        _RECORD_LABEL, b"%d" % twin.id, twin.account, b"%d" % twin.version, *key, b"%d" % len(relays), *relays
    )


def _objects(value: dict[str, Any], name: str, most: int) -> list[dict[str, Any]]:
    items = value.get(name, [])
    if not isinstance(items, list) or len(items) > most or not all(isinstance(item, dict) for item in items):
        raise BadRequest(f"`{name}` must be a list of at most {most} objects")
    return items


def integer_field(value: dict[str, Any], name: str, most: int) -> int:
    """Return the field `name` of a JSON object; raise `BadRequest` unless it is an integer from 1 to `most`."""
    number = value.get(name)
    if type(number) is not int or not 1 <= number <= most:
        raise BadRequest(f"`{name}` must be an integer from 1 to {most}")
    return number


def hex_field(value: dict[str, Any], name: str, size: int) -> bytes:
    """Decode the field `name` of a JSON object; raise `BadRequest` unless it is `size` bytes in hex."""
    text = value.get(name)
    if not isinstance(text, str) or len(text) != 2 * size:
        raise BadRequest(f"`{name}` must be {2 * size} hex digits")
    try:
        raw = bytes.fromhex(text)
    except ValueError:
        raw = b""
    if len(raw) != size:  # `fromhex` skips white space
        raise BadRequest(f"`{name}` must be {2 * size} hex digits")
    return raw

"""The signed statement with which a twin takes a site name in a relay-hosted registry.

It is separate from the twin's record, so that record and its signature stay readable for clients without names.
"""

from dataclasses import dataclass
from typing import Any

from rmb_peer.protocol.address import TWIN_ID_MAX
from rmb_peer.protocol.delimited import delimited
from rmb_peer.protocol.errors import BadRequest
from rmb_peer.protocol.signatures import ACCOUNT_BYTES, SIGNATURE_BYTES, Signer, verify
from rmb_peer.protocol.site_names import check_site_name
from rmb_peer.protocol.twin import Twin
from rmb_peer.protocol.twin_record import VERSION_MAX, hex_field, integer_field


@dataclass(frozen=True, slots=True)
class SignedName:
    """A twin's site name, signed by the twin.

    Attributes:
        twin_id: the twin that takes the name.
        name: the site name.
        version: increases with each statement of the twin, so that an earlier one cannot be replayed.
        key: the public key that signed: the twin's account, or a working key if its gateway has only that.
        signature: 65 bytes, see `signatures`.
    """

    twin_id: int
    name: str
    version: int
    key: bytes
    signature: bytes

    @classmethod
    def make(cls, signer: Signer, twin_id: int, name: str, version: int) -> "SignedName":
        """Sign the statement that a twin has this name."""
        return cls(twin_id, name, version, signer.account, signer.sign(_text(twin_id, name, version, signer.account)))

    def verify(self) -> None:
        """Verify that `key` made the signature. `belongs_to` checks whose key that is.

        Raises:
            InvalidSignature: the signature is invalid.
        """
        verify(self.signature, _text(self.twin_id, self.name, self.version, self.key), self.key)

    def belongs_to(self, twin: Twin, now_s: int) -> bool:
        """Return whether `key` is the twin's current or former account, or a working key that is valid at `now_s`."""
        return twin.id == self.twin_id and (twin.descends_from(self.key) or self.key in twin.signers(now_s))

    def to_json(self) -> dict[str, Any]:
        """Return the JSON object of the REST API (schemas/registry.openapi.yaml)."""
        key = self.key.hex()
        signature = self.signature.hex()
        return {"id": self.twin_id, "name": self.name, "version": self.version, "key": key, "signature": signature}

    @classmethod
    def from_json(cls, value: Any) -> "SignedName":
        """Parse the JSON object of the REST API, without verifying the signature.

        Raises:
            BadRequest: a field is missing or malformed.
        """
        if not isinstance(value, dict):
            raise BadRequest("a signed name must be a JSON object")
        return cls(
            integer_field(value, "id", TWIN_ID_MAX),
            check_site_name(value.get("name")),
            integer_field(value, "version", VERSION_MAX),
            hex_field(value, "key", ACCOUNT_BYTES),
            hex_field(value, "signature", SIGNATURE_BYTES),
        )


def _text(twin_id: int, name: str, version: int, key: bytes) -> bytes:
    return delimited("rmb-registry-name-1", twin_id, name, version, key)

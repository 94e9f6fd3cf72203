"""Epochs: short-lived keys, each for ten minutes of messages from one address to another (spec sealed 3).

The sender encrypts and signs each key once, not for every message.
"""

import hashlib
from dataclasses import dataclass

from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from google.protobuf.message import DecodeError

from rmb_peer.protocol.address import Address
from rmb_peer.protocol.delimited import delimited
from rmb_peer.protocol.errors import CannotDecrypt, InvalidSignature
from rmb_peer.protocol.pb.envelope_pb2 import Envelope
from rmb_peer.protocol.pb.sealed_pb2 import Epoch, Prekey
from rmb_peer.protocol.sealed.prekeys import KEY_BYTES, check_prekey, open_key, prekey_id, prekey_text, seal_key
from rmb_peer.protocol.signatures import Signer, verify
from rmb_peer.protocol.twin import Twin

EPOCH_S = 600

EPOCH_MESSAGES_MAX = 2**30
"""Maximum messages per epoch key: a quarter of the NIST SP 800-38D limit for random nonces."""

EPOCH_ID_BYTES = 16

EPOCH_BYTES_MAX = 512
"""Maximum size of a serialised epoch header: the signed field that carries the encrypted key for ten minutes of
messages.

The typical size is about 270 bytes.
"""


@dataclass(slots=True, eq=False, repr=False)
class SendingEpoch:
    """The sender's state for an epoch (a short-lived session key).

    Attributes:
        id: a digest of the epoch key.
        from_s: start time in Unix seconds.
        cipher: AES-GCM with the epoch key.
        outer: a serialised envelope with the fields that all messages of the epoch share.
        messages_left: how many more messages the key may encrypt.
    """

    id: bytes
    from_s: int
    cipher: AESGCM
    outer: bytes
    messages_left: int = EPOCH_MESSAGES_MAX


@dataclass(slots=True, eq=False, repr=False)
class ReceivingEpoch:
    """The receiver's state for another twin's epoch, after its signature has been verified.

    Attributes:
        head: the epoch header.
        source: the sender's address.
        sender: the twin record against which it was verified.
        from_s: start time in Unix seconds.
        cipher: AES-GCM with the epoch key; `None` until the key is known.
    """

    head: Epoch
    source: Address
    sender: Twin
    from_s: int
    cipher: AESGCM | None = None

    def unlock(self, secret: bytes, destination: Address) -> None:
        """Decrypt and store this epoch's symmetric key, so that the epoch's messages can be decrypted.

        Args:
            secret: the private key of the receiver's daily prekey. The sender encrypted the epoch key to that prekey.
            destination: the receiver's address.

        Raises:
            CannotDecrypt: decryption failed.
        """
        self.take_key(open_key(self.head.sealed_key, secret, _context(self.head, self.source, destination)))

    def take_key(self, key: bytes) -> None:
        """Set the key that decrypts this epoch's messages, after checking its hash against the id that the sender
        signed.

        Raises:
            CannotDecrypt: the key does not match.
        """
        if len(key) != KEY_BYTES or _id_of(key) != self.head.id:
            raise CannotDecrypt("the key does not match the epoch id")
        self.cipher = AESGCM(key)


def begin_epoch(
    key: bytes,
    signer: Signer,
    source: Address,
    ours: Prekey,
    destination: Address,
    theirs: Prekey | None,
    now_s: int,
    *,
    decompresses: bool = False,
) -> SendingEpoch:
    """Start a new epoch (ten minutes of messages to one destination) with the new random `key`.

    Build and sign the epoch's header. The header carries `key`, encrypted to the receiver's prekey `theirs`. If
    `theirs` is `None`, the receiver must request the key (spec sealed 5).

    `decompresses` announces that the sender accepts compressed payloads.

    Raises:
        CannotEncrypt: the receiver's prekey is invalid.
    """
    head = Epoch(id=_id_of(key), from_s=now_s, sender=ours, decompresses=decompresses)
    if theirs is not None:
        head.prekey_id = prekey_id(theirs.key)
        head.sealed_key = seal_key(key, theirs, _context(head, source, destination))
    head.signature = signer.sign(_signed_text(head, source, destination))
    outer = Envelope(epoch=head.SerializeToString())
    source.write_to(outer.source)
    destination.write_to(outer.destination)
    return SendingEpoch(head.id, now_s, AESGCM(key), outer.SerializeToString())


def verify_epoch(data: bytes, source: Address, sender: Twin, destination: Address, now_s: int) -> ReceivingEpoch:
    """Parse and verify a format 2 message's `epoch` field: the signed header that identifies the short-lived key with
    which the message is encrypted.

    Raises:
        InvalidSignature: the sender did not sign the header for this destination, or the signing key is no longer
            valid.
    """
    if len(data) > EPOCH_BYTES_MAX:
        raise InvalidSignature("the epoch is too long")
    try:
        head = Epoch.FromString(data)
    except DecodeError:
        raise InvalidSignature("the epoch cannot be read") from None
    check_prekey(head.sender, sender, now_s)
    verify(head.signature, _signed_text(head, source, destination), head.sender.signer)
    head.sender.ClearField("signature")
    head.DiscardUnknownFields()
    return ReceivingEpoch(head, source, sender, head.from_s)


def _id_of(key: bytes) -> bytes:
    return hashlib.sha256(delimited("rmb-epoch-id-1", key)).digest()[:EPOCH_ID_BYTES]


def _context(head: Epoch, source: Address, destination: Address) -> bytes:
    """Return the HPKE context bytes (RFC 9180) for encrypting or decrypting the key of the epoch `head`.

    They bind the key to its sender and receiver. A third party therefore cannot sign the encrypted key as its own.
    """
    return delimited("rmb-epoch-1", str(source), head.sender.signer, str(destination), head.prekey_id, head.id)


def _signed_text(head: Epoch, source: Address, destination: Address) -> bytes:
    rest = delimited(head.sealed_key, head.from_s, prekey_text(head.sender, source))
    return _context(head, source, destination) + rest

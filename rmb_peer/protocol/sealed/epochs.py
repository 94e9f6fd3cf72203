"""Epochs: one key for ten minutes of messages in one direction, sealed and signed once (spec sealed 3)."""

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
"""A quarter of what NIST SP 800-38D allows one key with random nonces."""

EPOCH_ID_BYTES = 16

EPOCH_BYTES_MAX = 512
"""Of a serialised epoch, which takes about 270."""


@dataclass(slots=True, eq=False, repr=False)
class SendingEpoch:
    """An epoch of ours.

    Attributes:
        id: a digest of its key.
        from_s: when it began.
        cipher: with its key.
        outer: a serialised envelope with what all its messages have in common.
        messages_left: until it ends.
    """

    id: bytes
    from_s: int
    cipher: AESGCM
    outer: bytes
    messages_left: int = EPOCH_MESSAGES_MAX


@dataclass(slots=True, eq=False, repr=False)
class ReceivingEpoch:
    """An epoch of another twin, whose signature has been checked.

    Attributes:
        head: as it came.
        source: whose it is.
        sender: the record that it was checked with.
        from_s: when it began.
        cipher: with its key; `None` while we do not have that.
    """

    head: Epoch
    source: Address
    sender: Twin
    from_s: int
    cipher: AESGCM | None = None

    def unlock(self, secret: bytes, destination: Address) -> None:
        """Open its key with the secret half of the prekey that it names.

        Raises:
            CannotDecrypt: it does not open.
        """
        self.take_key(open_key(self.head.sealed_key, secret, _context(self.head, self.source, destination)))

    def take_key(self, key: bytes) -> None:
        """Use this key.

        Raises:
            CannotDecrypt: it is not the one that was signed.
        """
        if len(key) != KEY_BYTES or _id_of(key) != self.head.id:
            raise CannotDecrypt("the key is not that of the epoch")
        self.cipher = AESGCM(key)


def begin_epoch(
    key: bytes, signer: Signer, source: Address, ours: Prekey, destination: Address, theirs: Prekey | None, now_s: int
) -> SendingEpoch:
    """Seal and sign a random key. Without `theirs` the receiver has to ask for it (spec sealed 5).

    Raises:
        CannotEncrypt: their prekey is no key.
    """
    head = Epoch(id=_id_of(key), from_s=now_s, sender=ours)
    if theirs is not None:
        head.prekey_id = prekey_id(theirs.key)
        head.sealed_key = seal_key(key, theirs, _context(head, source, destination))
    head.signature = signer.sign(_signed_text(head, source, destination))
    outer = Envelope(epoch=head.SerializeToString())
    source.write_to(outer.source)
    destination.write_to(outer.destination)
    return SendingEpoch(head.id, now_s, AESGCM(key), outer.SerializeToString())


def verify_epoch(data: bytes, source: Address, sender: Twin, destination: Address, now_s: int) -> ReceivingEpoch:
    """Check field `epoch` of a message.

    Raises:
        InvalidSignature: this sender has not made it for this destination, or its key counts no longer.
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
    """Binds the sealed key to both sides, so that nobody can sign it as their own."""
    return delimited("rmb-epoch-1", str(source), head.sender.signer, str(destination), head.prekey_id, head.id)


def _signed_text(head: Epoch, source: Address, destination: Address) -> bytes:
    rest = delimited(head.sealed_key, head.from_s, prekey_text(head.sender, source))
    return _context(head, source, destination) + rest

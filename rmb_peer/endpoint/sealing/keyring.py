"""Chooses the encryption format and the key for the messages to each peer (spec sealed 3, 5).

Format 2 has forward secrecy; format 1 does not. No I/O: time and randomness are passed in.
"""

from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from typing import NamedTuple

from rmb_peer.endpoint.sealing.format_pins import FormatPins
from rmb_peer.endpoint.sealing.own_prekeys import OwnPrekeys
from rmb_peer.protocol.address import Address
from rmb_peer.protocol.errors import InvalidSignature
from rmb_peer.protocol.lifetime import LIFETIME_S_MAX
from rmb_peer.protocol.pb.sealed_pb2 import FormatPin, Prekey
from rmb_peer.protocol.sealed.epochs import EPOCH_S, ReceivingEpoch, SendingEpoch, begin_epoch, verify_epoch
from rmb_peer.protocol.sealed.prekeys import KEY_BYTES, check_prekey, read_prekey, supersedes
from rmb_peer.protocol.signatures import Signer
from rmb_peer.protocol.twin import Twin
from rmb_peer.runtime.lru import Lru

CONTACTS_MAX = 16_384
"""Capacity of two caches: each peer's keys and message format (`Contact`), and the epochs of received messages.

An entry takes about 2 kB. The capacity is larger than the number of destinations that one request may have.
"""

SESSION_CHARS_MAX = 256
"""Maximum length of a peer's session name for which its keys and message format are cached.

Names are untrusted input. Messages to a session with a longer name use format 1.
"""

KEYS_KEPT_S = EPOCH_S + LIFETIME_S_MAX
"""Seconds for which a key that encrypts format 2 messages stays in memory.

That is the period in which the key is used for new messages (an epoch), plus the longest lifetime of a message.
"""

OLD_FORMAT_S = 3600
"""Seconds to wait before offering our prekey (format 2 public key) to a peer again.

The wait applies if the peer was sent the prekey and still uses format 1.
"""

ASK_AGAIN_S = 60
"""Delay before a peer is asked for its prekey again, after it did not respond or had no newer one."""


@dataclass(slots=True, eq=False, repr=False)
class Contact:
    """The keys and the message format used to encrypt for one address (twin and session) of a peer.

    A prekey is a public key, replaced daily, that is needed to send in format 2, the format with forward secrecy.

    Attributes:
        address: the peer's address.
        twin: the registry record against which the other fields were verified.
        pin: the stored record that the peer supports format 2, which prevents a downgrade.
        prekey: the peer's prekey; `None` if there is none with a valid signer.
        needs_format_2: whether format 1 is ruled out.
        ask_at_s: from this time on, a newer prekey is requested before anything is sent.
        pause_until_s: `ask_at_s` may not be moved to before this time.
        epoch: the short-lived key that currently encrypts messages to this peer.
        offered: whether the local prekey was attached to a format 1 message to this peer.
        offer_at_s: the time from which the local prekey is attached again.
        offer: the signed prekey that the peer last attached to a format 1 message.
        in_doubt: whether the peer has sent format 1 without a prekey since the last prekey request.
        decompresses: whether the peer accepts compressed payloads; `None` until it has said so or been asked.
        unstored: `pin` is only kept here, because the peer is unwanted (see `Keyring`).
    """

    address: Address
    twin: Twin
    pin: FormatPin | None
    prekey: Prekey | None = None
    needs_format_2: bool = False
    ask_at_s: int = 0
    pause_until_s: int = 0
    epoch: SendingEpoch | None = None
    offered: bool = False
    offer_at_s: int = 0
    offer: bytes = b""
    in_doubt: bool = False
    decompresses: bool | None = None
    unstored: bool = False


class _SentKey(NamedTuple):
    key: bytes
    destination: Address
    account: bytes
    from_s: int


class Keyring:
    """The format 2 keys of one endpoint: its own prekeys, its peers' prekeys, and the epoch keys.

    Call `renew` before first use and then every few seconds.

    Attributes:
        own: the local prekeys.
        pins: records of which peers support format 2, with their prekeys; they prevent a downgrade.
        is_unwanted: returns whether a twin may call nothing and has not been called. It gets no new entry in `pins`.
    """

    def __init__(
        self,
        owner: Address,
        signer: Signer,
        least_format: int,
        random_bytes: Callable[[int], bytes],
        legacy_twins: frozenset[int] = frozenset(),
        *,
        decompresses: bool = False,
    ) -> None:
        """Create an empty store of format 2 keys for the local twin and session `owner`.

        `least_format` is the lowest message format that the owner accepts. `legacy_twins` are peers for which we may
        fall back from format 2 to format 1 without a signed proof that they lack format 2. `decompresses` tells peers
        that the owner accepts compressed payloads.
        """
        self._legacy_twins = legacy_twins
        self._decompresses = decompresses
        self.own = OwnPrekeys(owner, signer, least_format, random_bytes)
        self.pins = FormatPins()
        self.is_unwanted: Callable[[int], bool] = lambda twin: False
        self._owner = owner
        self._signer = signer
        self._least_format = least_format
        self._random_bytes = random_bytes
        self._contacts: Lru[Address, Contact] = Lru(CONTACTS_MAX)
        self._received: Lru[bytes, ReceivingEpoch] = Lru(CONTACTS_MAX)
        self._sent: Lru[bytes, _SentKey] = Lru(CONTACTS_MAX * KEYS_KEPT_S // EPOCH_S)
        self._swept_at_s = self._renewed_at_s = 0

    def renew(self, now_s: int, published: Prekey | None = None) -> None:
        """Replace the local prekey (the daily key pair for format 2) if it is due, and drop expired message keys.

        See `OwnPrekeys.renew` for the arguments.
        """
        self.own.renew(now_s, published)
        if now_s < self._renewed_at_s - ASK_AGAIN_S:  # the clock was set back: retry delays would be too long
            self._contacts.drop_where(lambda known: True)
        self._renewed_at_s = now_s
        if abs(now_s - self._swept_at_s) >= EPOCH_S:
            self._swept_at_s = now_s
            self._sent.drop_where(lambda sent: abs(now_s - sent.from_s) >= KEYS_KEPT_S)
            self._received.drop_where(lambda epoch: abs(now_s - epoch.from_s) >= KEYS_KEPT_S)
            self._contacts.drop_where(lambda known: bool(known.epoch and now_s - known.epoch.from_s >= KEYS_KEPT_S))

    # --- sending ------------------------------------------------------------------------------------------------------

    def contact(self, address: Address, twin: Twin, now_s: int) -> Contact:
        """Return the keys and message format to use for a peer address, creating the entry if there is none.

        An existing entry is revalidated against the twin's registry record.
        """
        contact = self._contacts.get(address)
        if contact is not None and contact.unstored and contact.pin is not None:
            self._store_pin(contact, contact.pin)
        if contact is None:
            contact = Contact(address, twin, self.pins.get(address))
            if _is_remembered(address):
                self._contacts.put(address, contact)
        elif contact.twin is twin and not (twin.keys and _signer_has_ended(contact, now_s)):
            return contact
        contact.twin = twin
        if contact.pin is not None and not twin.descends_from(contact.pin.account):
            contact.pin = None  # the id has a new owner, whom the operator has accepted
        self._apply_pin(contact, now_s)
        if twin.prekey and address.session is None:
            with suppress(InvalidSignature):
                self._learn_from_record(contact, read_prekey(twin.prekey, twin, None, now_s), now_s)
        return contact

    def epoch_for(self, contact: Contact, now_s: int) -> SendingEpoch:
        """Return the epoch whose key encrypts messages to a peer.

        A new epoch is started if there is none, or if the current one is too old or has reached its message limit.

        Raises:
            CannotEncrypt: the contact's prekey is invalid.
        """
        epoch = contact.epoch
        if epoch is None or not 0 <= now_s - epoch.from_s < EPOCH_S or epoch.messages_left <= 0:
            key = self._random_bytes(KEY_BYTES)
            to = contact.address
            epoch = begin_epoch(
                key,
                self._signer,
                self._owner,
                self.own.current,
                to,
                contact.prekey,
                now_s,
                decompresses=self._decompresses,
            )
            contact.epoch = epoch
            if _is_remembered(to):
                self._sent.put(epoch.id, _SentKey(key, to, contact.twin.account, now_s))
        return epoch

    def offer_for(self, contact: Contact, now_s: int) -> bytes:
        """Return our signed prekey, to attach to a format 1 message.

        The prekey is our daily public key for format 2, and lets the peer switch to that format. Return empty bytes if
        this peer recently got the prekey and kept using format 1.
        """
        if now_s < contact.offer_at_s:
            return b""
        contact.offered = True
        return self.own.signed

    def sent_key(self, epoch_id: bytes, asker: Address, twin: Twin) -> bytes | None:
        """Return the key of one of our outgoing epochs, for a receiver that has lost the key.

        An epoch is a series of format 2 messages under one key. Return `None` unless `asker` was the destination of
        that epoch. `twin` is that caller's registry record.
        """
        sent = self._sent.get(epoch_id)
        return sent.key if sent and sent.destination == asker and twin.descends_from(sent.account) else None

    # --- receiving ----------------------------------------------------------------------------------------------------

    def accept(self, data: bytes, source: Address, sender: Twin, now_s: int) -> ReceivingEpoch:
        """Verify the signed epoch header (`data`) of a received format 2 message, and return the epoch.

        An epoch is a short series of messages under one key. The returned epoch includes that key, unless we have lost
        the prekey needed to decrypt it.

        Raises:
            InvalidSignature: the epoch is not from this source, or its signer is no longer valid.
            CannotDecrypt: the epoch key cannot be decrypted.
        """
        epoch = self._received.get(data)
        if epoch is not None and epoch.source == source:
            if epoch.sender is not sender or sender.keys:
                check_prekey(epoch.head.sender, sender, now_s)
                epoch.sender = sender
            return epoch
        epoch = verify_epoch(data, source, sender, self._owner, now_s)
        if (secret := self.own.secret_of(epoch.head.prekey_id)) is not None:
            epoch.unlock(secret, self._owner)
        if _is_remembered(source):
            self._received.put(data, epoch)
        contact = self.contact(source, sender, now_s)
        contact.decompresses = epoch.head.decompresses
        self._learn_unless_older(contact, epoch.head.sender, now_s)
        return epoch

    def heard_format_1(self, source: Address, sender: Twin, offer: bytes, now_s: int) -> None:
        """Update what is known about a peer's format 2 support, after receiving a verified format 1 message from that
        peer.

        `offer` is the signed prekey attached to the message, or empty. A valid offer is stored. A missing offer may
        mean that the peer was downgraded. In that case, an already known prekey is requested again.
        """
        contact = self.contact(source, sender, now_s)
        if offer:
            if offer != contact.offer:
                with suppress(InvalidSignature):
                    self._learn_unless_older(contact, read_prekey(offer, sender, source.session, now_s), now_s)
                    contact.offer = offer
        elif contact.prekey is not None:  # the peer may have been downgraded
            contact.in_doubt = True
            contact.ask_at_s = contact.pause_until_s
        elif contact.offered:
            contact.offered = False
            contact.offer_at_s = now_s + OLD_FORMAT_S

    # --- pins ---------------------------------------------------------------------------------------------------------

    def is_pinned(self, address: Address) -> bool:
        """Return whether the peer at this address is recorded as supporting format 2.

        Messages to such a peer must use format 2.
        """
        contact = self._contacts.get(address)
        pin = contact.pin if contact is not None and contact.unstored else self.pins.get(address)
        return pin is not None and not pin.lifted

    def uses_format_2(self, twin: Twin) -> bool:
        """Return whether a twin is known to support format 2.

        The evidence is its registry record, or a prekey stored for its gateway or any of its sessions.
        """
        gateway = self.pins.get(Address(twin.id))
        if twin.keys or (twin.prekey and not (gateway is not None and gateway.lifted)):
            return True
        return any(not pin.lifted and twin.descends_from(pin.account) for pin in self.pins.of_twin(twin.id))

    def learn(self, contact: Contact, prekey: Prekey, now_s: int) -> None:
        """Store `prekey` as the key for encrypting to this peer.

        From then on, messages to the peer must use format 2.
        """
        if prekey != contact.prekey and _is_remembered(contact.address):
            self._pin(contact, FormatPin(account=contact.twin.account, prekey=prekey), now_s)

    def asked(self, contact: Contact, now_s: int, *, answered: bool) -> None:
        """Record whether a peer answered our request for its prekey (daily format 2 key), and schedule the next
        request.

        An unanswered request can allow a fallback to format 1. The peer must also have sent a format 1 message without
        a prekey, and must be listed in the setting `legacy_twins`.
        """
        if contact.prekey is None:
            return
        is_over = now_s >= contact.prekey.until_s
        was_in_doubt, contact.in_doubt = contact.in_doubt, False
        # The Go and TypeScript clients ignore what they cannot verify. A relay can cause the same silence, so it counts
        # only for twins that the operator has named.
        may_be_replaced = was_in_doubt and not answered and contact.address.twin in self._legacy_twins
        if may_be_replaced and self.lift_pin(contact, now_s):
            return
        if is_over or not answered:
            contact.pause_until_s = now_s + ASK_AGAIN_S
        contact.ask_at_s = max(contact.prekey.until_s, contact.pause_until_s)

    def lift_pin(self, contact: Contact, now_s: int) -> bool:
        """Allow format 1 again for a peer that is pinned to format 2. Return whether the pin was lifted.

        Return false if the peer has no active pin, or if its unexpired prekey demands format 2.
        """
        pin = contact.pin
        if pin is None or pin.lifted or (pin.prekey.least_format > 1 and now_s < pin.prekey.until_s):
            return False
        contact.offer = b""
        self._pin(contact, FormatPin(account=pin.account, prekey=pin.prekey, lifted=True), now_s)
        return True

    def _learn_unless_older(self, contact: Contact, prekey: Prekey, now_s: int) -> None:
        known = contact.prekey
        if known is None or prekey.from_s == known.from_s or _replaces(prekey, known, now_s):
            self.learn(contact, prekey, now_s)

    def _learn_from_record(self, contact: Contact, prekey: Prekey, now_s: int) -> None:
        """Adopt the prekey (format 2 public key) from a peer's registry record, if it is newer than the known prekey.

        An older prekey is ignored because the record may be stale. A program that the twin no longer runs may have
        published it.
        """
        known = contact.pin.prekey if contact.pin is not None and contact.pin.lifted else contact.prekey
        if known is None or _replaces(prekey, known, now_s):
            self.learn(contact, prekey, now_s)

    def _pin(self, contact: Contact, pin: FormatPin, now_s: int) -> None:
        contact.pin = pin
        self._store_pin(contact, pin)
        self._apply_pin(contact, now_s)

    def _store_pin(self, contact: Contact, pin: FormatPin) -> None:
        contact.unstored = self.is_unwanted(contact.address.twin) and self.pins.get(contact.address) is None
        if not contact.unstored:
            self.pins.put(contact.address, pin)

    def _apply_pin(self, contact: Contact, now_s: int) -> None:
        pin = contact.pin
        twin = contact.twin
        prekey = None if pin is None or pin.lifted else pin.prekey
        contact.needs_format_2 = prekey is not None or bool(twin.keys) or self._least_format > 1
        if prekey is not None and prekey.signer not in twin.signers(now_s):
            prekey = None
        if prekey != contact.prekey:
            contact.prekey = prekey
            contact.epoch = None
            contact.ask_at_s = 0 if prekey is None else prekey.until_s


def _replaces(new: Prekey, known: Prekey, now_s: int) -> bool:
    """Return whether a peer's prekey (daily public key) `new` may replace the stored prekey `known`.

    Each prekey states the lowest message format that its owner accepts. Only a prekey with a later date may lower that
    format. This prevents a downgrade by a replayed prekey.
    """
    return supersedes(new, known, now_s) and (new.from_s > known.from_s or new.least_format >= known.least_format)


def _is_remembered(address: Address) -> bool:
    return address.session is None or len(address.session) <= SESSION_CHARS_MAX


def _signer_has_ended(contact: Contact, now_s: int) -> bool:
    return contact.prekey is not None and contact.prekey.signer not in contact.twin.signers(now_s)

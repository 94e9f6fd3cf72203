"""In-memory key pinning: tracks each twin's latest record to detect a registry host that contradicts itself.

A record's signature proves only that its own account made it. A dishonest host could still serve an older record, or
give the id to another account. So three rules apply to each twin id. The account may change only if the old account has
signed the handover. The version must not decrease. Each version must have only one content.
"""

from collections.abc import Callable
from dataclasses import dataclass

from rmb_peer.protocol.errors import InvalidSignature
from rmb_peer.protocol.fingerprint import fingerprint
from rmb_peer.protocol.twin import Twin
from rmb_peer.protocol.twin_record import SignedTwin
from rmb_peer.runtime.lru import Lru

PINS_MAX = 10_000
"""Maximum number of twins whose latest record is kept in memory. It equals the size of the registry cache.

A record that arrives later is compared with the kept one, to detect contradictions.
"""


def until_restart(twin_id: int) -> str:
    """Return the default advice for the error that a twin's record conflicts with an earlier one.

    The advice is to restart the program, which clears the records remembered in memory.
    """
    return "if the registry was recreated, restart this program"


class Dishonest(Exception):
    """A registry host served a forged or contradictory record."""


class Contradiction(Dishonest):
    """A correctly signed record conflicts with the account or version that was seen earlier for its twin.

    Attributes:
        twin: the conflicting record.
    """

    def __init__(self, text: str, twin: Twin) -> None:
        super().__init__(text)
        self.twin = twin


@dataclass(frozen=True, slots=True)
class Pin:
    """What is remembered of a twin's record, to detect a later record that is forged or outdated.

    Attributes:
        account: the twin's public signing key, 32 bytes.
        version: the highest record version seen; it may only increase.
    """

    account: bytes
    version: int

    @classmethod
    def of(cls, twin: Twin) -> "Pin":
        """Return the account and version of a twin's record, as the pin against which later records are checked."""
        return cls(twin.account, twin.version)


def another_account(before: Pin, twin: Twin) -> str:
    """Return error text saying that a twin's public key (account) has changed. `before` holds the earlier key.

    The text gives the fingerprints (short hashes) of both keys. The caller appends it to "twin N".
    """
    return f"was another account before (fingerprint {fingerprint(before.account)}, now {fingerprint(twin.account)})"


class RecordPins:
    """An in-memory table of each twin's latest record, used to detect a record with another account or an older
    version.

    Attributes:
        advice: given a twin id, returns what to do about such a record, for the error message.
    """

    def __init__(self, advice: Callable[[int], str], pins_max: int = PINS_MAX) -> None:
        self.advice = advice
        self._seen: Lru[int, Twin] = Lru(pins_max)

    def version(self, twin_id: int) -> int:
        """Return the highest record version seen for a twin, or 0 if none was seen."""
        seen = self._seen.get(twin_id)
        return 0 if seen is None else seen.version

    def pin(self, twin_id: int) -> Pin | None:
        """Return the account and version of the latest record seen for a twin, or `None` if none was seen."""
        seen = self._seen.get(twin_id)
        return None if seen is None else Pin.of(seen)

    def twins(self) -> list[Twin]:
        """Return the latest record of each twin."""
        return list(filter(None, map(self._seen.get, list(self._seen))))

    def accept(self, twin: Twin) -> None:
        """Trust a twin's record without verifying it, and check later records against it.

        Used for this client's own record, which the registry has just stored.
        """
        self._seen.put(twin.id, twin)

    def check(
        self,
        record: SignedTwin,
        *,
        asked_knowing: int | None = None,
        remember: bool = True,
        known: Pin | None = None,
    ) -> Twin:
        """Verify a record's signature, and check it against the twin's pin: the account and version seen earlier.

        The pin is then updated from the record.

        Args:
            record: the record that the registry returned.
            asked_knowing: the pinned version at the time when the registry was queried. That version or a later version
                is valid even if a newer record has arrived meanwhile.
            remember: whether to pin a twin not seen before. False for unrequested records, which must not evict pins.
            known: the pin from persistent storage; it overrides the pin in memory if they differ.

        Returns:
            the twin's latest record.

        Raises:
            Dishonest: the signature is invalid.
            Contradiction: the record is older than the pin, has another account, or differs at the same version.
        """
        twin = record.twin
        try:
            record.verify()
        except InvalidSignature as error:
            raise Dishonest(f"the record of twin {twin.id} is forged ({error.detail})") from None
        seen = self._seen.get(twin.id)
        if known is not None and seen is not None and known != Pin.of(seen):
            seen = None
        before = known if seen is None else Pin.of(seen)
        if before is not None and not twin.descends_from(before.account):
            raise self._contradiction(another_account(before, twin), twin)
        if seen is not None and asked_knowing is not None and asked_knowing <= twin.version < seen.version:
            return seen
        if before is not None and twin.version < before.version:
            raise self._contradiction("has a record that is older than one served before", twin)
        if seen is not None and twin.version == seen.version and twin != seen:
            raise self._contradiction(f"has two different records of version {twin.version}", twin)
        if remember or before is not None:
            self._seen.put(twin.id, twin)
        return twin

    def _contradiction(self, what: str, twin: Twin) -> Contradiction:
        return Contradiction(f"twin {twin.id} {what}; {self.advice(twin.id)}", twin)

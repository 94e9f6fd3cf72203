"""Remembers the latest record of each twin, to detect a registry host that contradicts itself.

The signature of a record proves only that its own account made it. A dishonest host could still serve an older record,
or give the id to another account. So for each twin id the account must stay the same or have signed over to the next,
the version must not go down, and one version must have one content.
"""

from collections.abc import Callable
from dataclasses import dataclass

from rmb_peer.protocol.errors import InvalidSignature
from rmb_peer.protocol.fingerprint import fingerprint
from rmb_peer.protocol.twin import Twin
from rmb_peer.protocol.twin_record import SignedTwin
from rmb_peer.runtime.lru import Lru

PINS_MAX = 10_000
"""Twins remembered; the cache holds as many."""


def until_restart(twin_id: int) -> str:
    """What to do when the memory of this process is the only one."""
    return "if the registry was set up anew, restart this program"


class Dishonest(Exception):
    """An honest host would not have served this record; the text says why."""


class Contradiction(Dishonest):
    """A valid record that does not go with what was known.

    Attributes:
        twin: of the record.
    """

    def __init__(self, text: str, twin: Twin) -> None:
        super().__init__(text)
        self.twin = twin


@dataclass(frozen=True, slots=True)
class Pin:
    """What must not change, or only grow.

    Attributes:
        account: 32 bytes.
        version: the latest one seen.
    """

    account: bytes
    version: int

    @classmethod
    def of(cls, twin: Twin) -> "Pin":
        """That of a record."""
        return cls(twin.account, twin.version)


def another_account(before: Pin, twin: Twin) -> str:
    """Words for a changed account, to follow "twin 7"."""
    return f"was another account before (fingerprint {fingerprint(before.account)}, now {fingerprint(twin.account)})"


class Pins:
    """The latest record seen of each twin.

    Attributes:
        advice: what to do about a contradiction, for the id of a twin.
    """

    def __init__(self, pins_max: int = PINS_MAX) -> None:
        self.advice: Callable[[int], str] = until_restart
        self._seen: Lru[int, Twin] = Lru(pins_max)

    def version(self, twin_id: int) -> int:
        """The greatest version seen of a twin; 0 when none was."""
        seen = self._seen.get(twin_id)
        return 0 if seen is None else seen.version

    def pin(self, twin_id: int) -> Pin | None:
        """The pin of the latest record seen of a twin, if any."""
        seen = self._seen.get(twin_id)
        return None if seen is None else Pin.of(seen)

    def accept(self, twin: Twin) -> None:
        """Remember a record whatever was seen before: our own, which the host has just taken."""
        self._seen.put(twin.id, twin)

    def check(
        self,
        record: SignedTwin,
        *,
        asked_knowing: int | None = None,
        remember: bool = True,
        known: Pin | None = None,
    ) -> Twin:
        """Check a record's signature and that it does not contradict an earlier one.

        Args:
            record: as the host served it.
            asked_knowing: `version` at the time of the question. An answer of that version or later is honest even if
                a newer record came in by another way meanwhile.
            remember: whether to remember a twin not seen before. Records that were not asked for must not push out
            others.
            known: what is known from elsewhere. It counts instead of what was seen here, if the two differ.

        Returns:
            the latest record of this twin.

        Raises:
            Dishonest: the record is forged.
            Contradiction: it is older than one seen before, or of another account.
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

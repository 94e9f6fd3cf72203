"""Relay selection: picks the healthiest allowed relay from the destination's record. No I/O.

The choice is sticky while that relay is healthy, so that a destination's envelopes stay in order.
"""

from collections.abc import Callable, Iterable
from dataclasses import dataclass

from relay.directory.addresses import AddressForbidden
from relay.federation.address_policy import AddressPolicy
from relay.federation.outbound.ranker import RELAYS_MAX, Ranker
from rmb_peer.protocol.errors import BadRequest
from rmb_peer.protocol.names import normalize_relay
from rmb_peer.protocol.twin import Twin
from rmb_peer.runtime.lru import Lru

STICKY_MAX = 10_000
"""Maximum number of destination twins for which the chosen remote relay is remembered.

Reusing the choice keeps a twin's envelopes in order. Each entry also holds the twin's registry record, so this many
take about 4 MB.
"""

CANDIDATES_MAX = 4
"""Maximum number of a twin's relays that are considered for forwarding an envelope to it (spec rmb 7.3).

A twin's record on TFChain may list more.
"""

_REFUSED = "!"


@dataclass(frozen=True, slots=True)
class Tried:
    """The relays to which an envelope has already been offered.

    Attributes:
        refused: relays that rejected it permanently.
        failed: relays that failed temporarily.
    """

    refused: frozenset[str] = frozenset()
    failed: frozenset[str] = frozenset()

    @classmethod
    def read(cls, text: str) -> "Tried":
        """Parse the names of the relays already tried for an envelope.

        The names are separated by spaces. A `!` before a name means that the named relay rejected the envelope. Never
        raises.
        """
        words = text.split()
        refused = frozenset(word.removeprefix(_REFUSED) for word in words if word.startswith(_REFUSED))
        return cls(refused, frozenset(words) - {_REFUSED + name for name in refused})

    def text(self) -> str:
        """Serialise the names of the relays already tried for an envelope, to store them with it in an outbox.

        The names are separated by spaces, with `!` before those that rejected the envelope.
        """
        return " ".join([*sorted(_REFUSED + name for name in self.refused), *sorted(self.failed)])


class Candidates:
    """Chooses to which of the destination twin's relays an envelope is forwarded, at first and after a failure."""

    def __init__(
        self,
        places: AddressPolicy,
        ranker: Ranker,
        works: Callable[[str], bool],
        doubted_since: Callable[[str], float | None],
    ) -> None:
        """Create the selector, which chooses to which of a twin's relays an envelope is forwarded.

        Args:
            places: decides which relay names and addresses may be contacted.
            ranker: orders relays by their recent failures.
            works: returns whether a relay is considered healthy.
            doubted_since: returns the time at which a failing relay's retry delay ended; `None` if the delay is still
                running, or the relay is healthy.
        """
        self._places = places
        self._ranker = ranker
        self._works = works
        self._doubted_since = doubted_since
        self._chosen: Lru[int, tuple[Twin, str]] = Lru(STICKY_MAX)
        self._probed: Lru[str, float] = Lru(RELAYS_MAX)
        """Limits each failing relay to one test envelope per backoff period.

        The key is the relay's name. The value is the end time of the last backoff period that got a test envelope.
        """

    def permitted(self, twin: Twin) -> list[str]:
        """Return the names of the twin's relays to which this relay may forward, in alphabetical order. The address
        policy excludes denied names and non-public addresses.

        Raises:
            AddressForbidden: all of the twin's relays are excluded.
        """
        names = []
        why = ""
        for relay in sorted(twin.relays)[: 2 * CANDIDATES_MAX]:
            try:
                name = normalize_relay(relay)
                self._places.url(name)
            except BadRequest:
                why = why or f"{relay[:80]!r} is not a valid relay name"
            except AddressForbidden as error:
                why = why or str(error)
            else:
                names.append(name)
        if not names:
            raise AddressForbidden(f"destination twin {twin.id} cannot be reached through its relays: {why}")
        return list(dict.fromkeys(names))[:CANDIDATES_MAX]

    def choose(self, twin: Twin, now_s: float) -> str:
        """Choose the relay to which a new envelope for `twin` is forwarded.

        The previous choice is kept while it is healthy. Otherwise choose the relay with the fewest recent failures,
        preferring healthy ones.

        Raises:
            AddressForbidden: the address policy allows none of the twin's relays.
        """
        known, chosen = self._chosen.get(twin.id) or (None, "")
        if known is twin and self._works(chosen):  # fast path that avoids the costly `permitted`
            return chosen
        names = self.permitted(twin)
        if chosen not in names or not self._works(chosen):
            chosen = self._best(names, now_s)
        self._chosen.put(twin.id, (twin, chosen))
        return chosen

    def after_failure(self, twin: Twin, name: str, tried: Tried, now_s: float, *, whole: bool) -> str | None:
        """Return a failover relay for an envelope that `name` failed to accept, or `None` to keep the envelope queued.

        If none of the twin's other relays is healthy, each is sent one envelope as a test whenever its retry delay has
        passed. Otherwise the recovery of a relay with an empty outbox would go unnoticed.

        Args:
            twin: the destination.
            name: the relay whose outbox holds the envelope.
            tried: the relays already tried.
            now_s: Unix seconds.
            whole: whether relay `name` is failing for all envelopes, not only for this destination. If false, each
                relay is tried only once, so that the envelope does not bounce between two full mailboxes.
        """
        spent = tried.refused | {name} | (frozenset() if whole else tried.failed)
        others = self._others(twin, spent)
        working = [other for other in others if self._works(other)]
        if working or not whole:
            return self._move(working, now_s)
        return next((other for other in self._ranker.order(others, now_s) if self._may_probe(other)), None)

    def _may_probe(self, name: str) -> bool:
        since_s = self._doubted_since(name)
        if since_s is None or self._probed.get(name) == since_s:
            return False
        self._probed.put(name, since_s)
        return True

    def after_refusal(self, twin: Twin, name: str, tried: Tried, now_s: float) -> str | None:
        """Choose another of the twin's relays, preferably a healthy one, for an envelope that relay `name` rejected
        permanently.

        Return `None` if all of them have rejected the envelope.
        """
        return self._move(self._others(twin, tried.refused | {name}), now_s)

    def _others(self, twin: Twin, spent: Iterable[str]) -> list[str]:
        try:
            return [other for other in self.permitted(twin) if other not in spent]
        except AddressForbidden:
            return []

    def _move(self, names: list[str], now_s: float) -> str | None:
        return self._best(names, now_s) if names else None

    def _best(self, names: list[str], now_s: float) -> str:
        ordered = self._ranker.order(names, now_s)
        return next((name for name in ordered if self._works(name)), ordered[0])

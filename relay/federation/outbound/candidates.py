"""Which relay an envelope goes to: one of the destination's record that we may connect to, the healthiest first. Pure.

A destination keeps its relay while that one works, so that its envelopes stay in order.
"""

from collections.abc import Callable, Iterable
from dataclasses import dataclass

from relay.federation.address_policy import PlaceRefused, Places
from relay.federation.outbound.ranker import RELAYS_MAX, Ranker
from rmb_peer.protocol.errors import BadRequest
from rmb_peer.protocol.names import normalize_relay
from rmb_peer.protocol.twin import Twin
from rmb_peer.runtime.lru import Lru

STICKY_MAX = 10_000
"""Destinations whose relay is remembered, with their records; about 4 MB."""

CANDIDATES_MAX = 4
"""Relays of a record that are looked at (spec rmb 7.3); a chain's record may hold more."""

_REFUSED = "!"


@dataclass(frozen=True, slots=True)
class Tried:
    """Which relays had an envelope already.

    Attributes:
        refused: relays that refused it for good.
        failed: relays that could not take it.
    """

    refused: frozenset[str] = frozenset()
    failed: frozenset[str] = frozenset()

    @classmethod
    def read(cls, text: str) -> "Tried":
        """Read what `text` wrote. Never fails."""
        words = text.split()
        refused = frozenset(word.removeprefix(_REFUSED) for word in words if word.startswith(_REFUSED))
        return cls(refused, frozenset(words) - {_REFUSED + name for name in refused})

    def text(self) -> str:
        """For the outbox: names of relays hold neither blanks nor `!`."""
        return " ".join([*sorted(_REFUSED + name for name in self.refused), *sorted(self.failed)])


class Candidates:
    """Chooses a relay for each envelope."""

    def __init__(
        self,
        places: Places,
        ranker: Ranker,
        works: Callable[[str], bool],
        doubted_since: Callable[[str], float | None],
    ) -> None:
        """Set up.

        Args:
            places: which relays we may connect to.
            ranker: which relay failed how often.
            works: whether a relay works, as far as we know.
            doubted_since: when the pause of a relay that failed was over, if it is; `None` if not, or if it works.
        """
        self._places = places
        self._ranker = ranker
        self._works = works
        self._doubted_since = doubted_since
        self._chosen: Lru[int, tuple[Twin, str]] = Lru(STICKY_MAX)
        self._probed: Lru[str, float] = Lru(RELAYS_MAX)
        """Relays that were sent a probe, and after which pause."""

    def permitted(self, twin: Twin) -> list[str]:
        """The relays of a record that we may connect to, in alphabetical order.

        Raises:
            PlaceRefused: there is none; the text says why.
        """
        names, why = [], ""
        for relay in sorted(twin.relays)[: 2 * CANDIDATES_MAX]:
            try:
                name = normalize_relay(relay)
                self._places.url(name)
            except BadRequest:
                why = why or f"{relay[:80]!r} is no relay"
            except PlaceRefused as error:
                why = why or str(error)
            else:
                names.append(name)
        if not names:
            raise PlaceRefused(f"destination twin {twin.id} cannot be reached through its relays: {why}")
        return list(dict.fromkeys(names))[:CANDIDATES_MAX]

    def choose(self, twin: Twin, now_s: float) -> str:
        """The relay for a new envelope. When none works, one that may work again.

        Raises:
            PlaceRefused: we may connect to none.
        """
        known, chosen = self._chosen.get(twin.id) or (None, "")
        if known is twin and self._works(chosen):  # nearly always; `permitted` costs more than all else here
            return chosen
        names = self.permitted(twin)
        if chosen not in names or not self._works(chosen):
            chosen = self._best(names, now_s)
        self._chosen.put(twin.id, (twin, chosen))
        return chosen

    def after_failure(self, twin: Twin, name: str, tried: Tried, now_s: float, *, whole: bool) -> str | None:
        """Another relay that works, for an envelope that `name` could not take. `None`: the envelope stays and waits.

        When no other relay works either, one envelope goes as a probe to each of them after each of its pauses. Without
        it, the recovery of a relay for which nothing waits would not be noticed.

        Args:
            twin: the destination.
            name: where it is now.
            tried: relays that had it already.
            now_s: Unix seconds.
            whole: the relay takes nothing at all. Else it does not take this envelope, and each relay gets it once, or
                it would travel to and fro between two full mailboxes.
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
        """Another relay for an envelope that `name` refused, preferably one that works; `None` if all have."""
        return self._move(self._others(twin, tried.refused | {name}), now_s)

    def _others(self, twin: Twin, spent: Iterable[str]) -> list[str]:
        try:
            return [other for other in self.permitted(twin) if other not in spent]
        except PlaceRefused:
            return []

    def _move(self, names: list[str], now_s: float) -> str | None:
        return self._best(names, now_s) if names else None

    def _best(self, names: list[str], now_s: float) -> str:
        ordered = self._ranker.order(names, now_s)
        return next((name for name in ordered if self._works(name)), ordered[0])

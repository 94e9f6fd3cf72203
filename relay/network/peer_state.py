"""What a relay knows about its exchange with the other relays of its network. It is in Redis, for any process."""

from dataclasses import asdict, dataclass, replace
from typing import Any, NamedTuple

import orjson

from relay.directory.live import RIVAL_KEY
from relay.store import keys
from relay.store.answers import answer_of
from relay.store.client import Store
from rmb_peer.runtime.display.durations import span_text
from rmb_peer.store.heartbeats import TimedFields

CONTACT_S_MAX = 30.0
"""Seconds without contact after which a copy no longer counts as current. A follower has contact every 10 s."""

DROPPED_MAX = 100
DROPPED_KEEP_S = 7 * 86_400

DISPLACED = "a relay with this one's key has started at"
"""The beginning of `PeerReport.problem` while sites and partners are sent to a copy of this relay."""

RETIRED = "this relay was removed from the network: to add it again, join with a new invitation and a new --data"

_OWN = "own"


@dataclass(frozen=True, slots=True)
class PeerState:
    """How far this relay has followed another one. Times are Unix seconds, and 0 means never.

    Attributes:
        contact_s: when the other relay last responded.
        current_s: when this relay was last known to have everything that the other one has.
        error: why the last attempt failed; empty if it succeeded. Untrusted text.
        rejected: the number of its entries, records and names that were invalid.
        feed, after: the name of its change feed, and the number of the last change that was copied.
        compared_to, compared_s: as in `CopyState`.
    """

    contact_s: float = 0.0
    current_s: float = 0.0
    error: str = ""
    rejected: int = 0
    feed: str = ""
    after: int = 0
    compared_to: int | None = None
    compared_s: float = 0.0

    def is_current(self, now_s: float) -> bool:
        """Return whether this relay has everything that the other one has."""
        return not self.error and self.current_s >= self.contact_s > now_s - CONTACT_S_MAX

    def text(self, now_s: float) -> str:
        """Describe the state of the copy in a few words."""
        if self.is_current(now_s):
            return "current"
        age = f"current {span_text(max(0.0, now_s - self.current_s))} ago" if self.current_s else "not complete yet"
        return f"{age}: {self.error}" if self.error else age


class PeerReport(NamedTuple):
    """The exchange with all other relays.

    Attributes:
        peers: by relay key. A relay of the directory may be missing, and a retired one may remain.
        problem: why the directory does not list this relay as it runs, or cannot be trusted; otherwise empty.
        dropped: the changes that a promotion has overridden in the last week, newest first.
    """

    peers: dict[bytes, PeerState]
    problem: str
    dropped: list[str]

    @property
    def is_displaced(self) -> bool:
        """Whether sites and partners are sent to a copy of this relay. Only the text is stored."""
        return self.problem.startswith(DISPLACED)


class PeerStates:
    """Reads and writes a `PeerReport`. Any method may raise `RegistryUnavailable`."""

    def __init__(self, redis: Store) -> None:
        self._redis: Any = redis
        self._fields = TimedFields(self._redis.execute_command, keys.NETWORK_PEERS)

    async def read(self) -> PeerReport:
        """Return the stored report."""
        stored = await answer_of(self._redis.hgetall(keys.NETWORK_PEERS))
        problem = stored.pop(_OWN.encode(), b"").decode()
        if not problem and await answer_of(self._redis.hexists(keys.DIRECTORY_STATE, "rival")):
            problem = RIVAL_KEY
        dropped = await answer_of(self._redis.lrange(keys.NETWORK_DROPPED, 0, -1))
        peers = {bytes.fromhex(key.decode()): _decode(value) for key, value in stored.items()}
        return PeerReport(peers, problem, [text.decode() for text in dropped])

    async def save(self, key: bytes, state: PeerState) -> None:
        """Store the state of the relay with this key."""
        content = replace(state, contact_s=0.0, current_s=0.0), state.is_current(state.contact_s)
        await answer_of(self._fields.set(key.hex(), orjson.dumps(asdict(state)), content))

    async def set_problem(self, text: str) -> None:
        """Store `PeerReport.problem`."""
        await answer_of(self._redis.hset(keys.NETWORK_PEERS, _OWN, text))

    async def add_dropped(self, text: str) -> None:
        """Add to `PeerReport.dropped`."""
        pipe = self._redis.pipeline(transaction=False)
        pipe.lrem(keys.NETWORK_DROPPED, 0, text)
        pipe.lpush(keys.NETWORK_DROPPED, text)
        pipe.ltrim(keys.NETWORK_DROPPED, 0, DROPPED_MAX - 1)
        pipe.expire(keys.NETWORK_DROPPED, DROPPED_KEEP_S)
        await answer_of(pipe.execute())


def _decode(stored: bytes) -> PeerState:
    try:
        return PeerState(**orjson.loads(stored))
    except (ValueError, TypeError):
        return PeerState()  # the copy is then compared again

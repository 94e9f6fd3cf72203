"""Asks for contents: the author, or others who hold them, whoever answers."""

import asyncio
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field

from rmb_peer.bridges.core.errors import BadRecord
from rmb_peer.bridges.core.object_requests import ARCHIVED, BYTES, BytesQuestion, Piece, read_bytes_answer
from rmb_peer.protocol.errors import RmbError

DIRECT_BYTES = 2 * 1024 * 1024
"""Of a piece over a direct link, at most."""

RELAYED_BYTES = 256 * 1024
"""Of a piece over relays, which have messages to carry, too."""

PIECE_OVERHEAD_BYTES = 4096
"""What a response may contain per piece besides its data, such as the reason why it is missing."""

TIMEOUT_S = 60.0
REST_S = 10.0
"""How long a twin that failed is left alone while others answer, at least."""

REST_SHARE = 10
"""One that made us wait in vain rests so many times as long."""

Ask = Callable[[int, str, bytes, float], Awaitable[bytes]]
"""Asks a twin a command with a payload, within seconds; raises `RmbError` with the reason when there is no answer."""


class NotFetched(Exception):
    """A content cannot be had now; the text says why."""


class NotThere(NotFetched):
    """Somebody has answered, and nobody has this content: others may be had."""


class Archived(NotThere):
    """The author's copy is in an archive storage class, and no holder has the content."""


@dataclass
class Sources:
    """Who has the contents of one bucket.

    Attributes:
        network, author, bucket: of the contents.
        twins: the author's twin first.
        ask: reaches them.
        is_direct: whether a twin is reached without relays.
        wrong: for each twin, how often what it sent did not have the hash.
    """

    network: str
    author: bytes
    bucket: str
    twins: Sequence[int]
    ask: Ask
    is_direct: Callable[[int], bool]
    wrong: Counter[int] = field(default_factory=Counter)
    _rests_until_s: dict[int, float] = field(default_factory=dict)
    _turn: int = 0
    _open: dict[asyncio.Timeout, tuple[int, float]] = field(default_factory=dict)  # twin and start, oldest first

    @property
    def longest_wait_s(self) -> float:
        """The age of the oldest request that has no response yet."""
        return next((time.monotonic() - since_s for _, since_s in self._open.values()), 0.0)

    def abandon(self, twin: int, older_than_s: float) -> None:
        """Make old requests to a twin time out now, because it was offline and has probably lost them."""
        for timeout, (asked, since_s) in self._open.items():
            if asked == twin and time.monotonic() - since_s > older_than_s and not timeout.expired():
                timeout.reschedule(0)

    @property
    def has_direct(self) -> bool:
        """Whether anybody is reached without relays."""
        return any(map(self.is_direct, self.twins))

    async def pieces(self, wanted: Sequence[Piece]) -> tuple[list[bytes | memoryview], int]:
        """The first of these pieces, at least one, and who sent them.

        Raises:
            NotThere: nobody has the first one; the text says what each has answered.
            NotFetched: nobody answers.
        """
        question = BytesQuestion(self.network, self.author, self.bucket, wanted).to_bytes()
        said: list[str] = []
        error_type = NotFetched
        for twin in self._order():
            try:
                answer = await self.answer_of(twin, BYTES, question, TIMEOUT_S)
                if len(answer) > sum(piece.length + PIECE_OVERHEAD_BYTES for piece in wanted):
                    raise BadRecord("the response is larger than the requested pieces")
                found = read_bytes_answer(answer, wanted[0].length)
                if not found:
                    raise BadRecord("the response contains no piece")
            except (RmbError, TimeoutError) as error:
                said.append(f"twin {twin}: {str(error) or 'no answer'}")
                continue
            whole = []
            for data, piece in zip(found, wanted, strict=False):
                if isinstance(data, str) or len(data) != piece.length:
                    is_archived = error_type is Archived or (twin == self.twins[0] and data == ARCHIVED)
                    error_type = Archived if is_archived else NotThere
                    said.append(f"twin {twin}: {data if isinstance(data, str) else 'a piece of another length'}")
                    break
                whole.append(data)
            if whole:
                return whole, twin
        raise error_type("; ".join(dict.fromkeys(said)))

    async def answer_of(self, twin: int, command: str, question: bytes, timeout_s: float) -> bytes:
        """See `Ask`; one that fails is let rest."""
        clock = asyncio.get_running_loop().time
        began_s = clock()
        timeout = asyncio.timeout(None)
        self._open[timeout] = twin, time.monotonic()
        try:
            async with timeout:
                return await self.ask(twin, command, question, timeout_s)
        except (RmbError, TimeoutError):
            self.rest(twin, max(REST_S, REST_SHARE * (clock() - began_s)))
            raise
        finally:
            del self._open[timeout]

    def rest(self, twin: int, for_s: float = REST_S) -> None:
        """Ask others first for a while."""
        self._rests_until_s[twin] = asyncio.get_running_loop().time() + for_s

    def sent_wrong(self, twin: int) -> None:
        """What it sent does not have the hash that the author has signed."""
        self.wrong[twin] += 1
        self.rest(twin)

    def _order(self) -> list[int]:
        """Those who work take turns; those with a direct link go first, those who failed go last."""
        now_s = asyncio.get_running_loop().time()
        self._turn += 1
        turn = self._turn % len(self.twins)
        turned = [*self.twins[turn:], *self.twins[:turn]]
        return sorted(turned, key=lambda twin: (self._rests_until_s.get(twin, 0) > now_s, not self.is_direct(twin)))

"""Fetching of object data from the author or from mirrors, with load balancing and failover."""

import asyncio
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field

from rmb_peer.bridges.core.compressed_pieces import TooLarge, is_plain, unpacked
from rmb_peer.bridges.core.errors import BadRecord
from rmb_peer.bridges.core.fetch_window import FetchWindow, Reservation
from rmb_peer.bridges.core.object_requests import ARCHIVED, BYTES, BytesQuestion, Piece, read_bytes_answer
from rmb_peer.direct.paths import avoiding_relays
from rmb_peer.protocol.errors import NoAnswer, RmbError

PIECE_OVERHEAD_BYTES = 4096
"""Bytes by which a peer's response may exceed the requested data, per byte range.

This leaves reservation for metadata, such as the reason why a range is missing.
"""

REST_S = 10.0
"""Minimum seconds for which a twin is the last choice of download source after a request to it has failed."""

REST_SHARE = 10
"""Multiplier that converts the duration of a failed download request into a penalty time for the twin asked.

During the penalty time, that twin is the last choice of download source. The time is at least `REST_S` seconds.
"""

Ask = Callable[[int, str, bytes, float], Awaitable[bytes]]
"""Callback `(twin, command, payload, timeout_s)` that returns a request's response, or raises `RmbError`."""


class NotFetched(Exception):
    """An object's data cannot be fetched at present; the message gives the reason."""


class NotThere(NotFetched):
    """Error for an S3 object whose data none of the responding bridges has; other objects may still be available."""


class Archived(NotThere):
    """Error for an object that cannot be fetched: its publisher's copy is in an S3 archive storage class, and no other
    bridge has the data.
    """


@dataclass
class Sources:
    """The peers from which one bucket's object data can be fetched, with their failure state.

    Attributes:
        network, author, bucket: identify the remote bucket.
        twins: the author's twin, then the mirrors (other bridges with a copy of the bucket).
        ask: sends a request to a twin.
        is_direct: whether a twin is reached without relays.
        wrong: for each twin, how often its data failed hash verification.
        window: limits the requested data by the measured speed of the responses.
        received_bytes, saved_bytes: the bytes of responses with object data, and those that compression has saved.
        responses: the number of responses from any twin, to any request.
    """

    network: str
    author: bytes
    bucket: str
    twins: Sequence[int]
    ask: Ask
    is_direct: Callable[[int], bool]
    wrong: Counter[int] = field(default_factory=Counter)
    window: FetchWindow = field(default_factory=FetchWindow)
    received_bytes: int = 0
    saved_bytes: int = 0
    _deprioritised_until_s: dict[int, float] = field(default_factory=dict)
    _turn: int = 0
    _direct_roots: set[bytes] = field(default_factory=set)
    responses: int = field(default=0, init=False)
    _open: dict[asyncio.Timeout, tuple[int, float]] = field(default_factory=dict)  # twin and start of the wait

    @property
    def longest_wait_s(self) -> float:
        """Seconds for which the oldest unanswered request to another bridge has been waiting; 0 if there is no such
        request.
        """
        return max([0.0, *(time.monotonic() - since_s for _, since_s in self._open.values())])

    def abandon(self, twin: int, older_than_s: float) -> None:
        """Time out the pending requests to `twin` that are older than `older_than_s`.

        Called when the twin is back online, because it has probably lost those requests.
        """
        for timeout, (asked, since_s) in self._open.items():
            if asked == twin and time.monotonic() - since_s > older_than_s and not timeout.expired():
                timeout.reschedule(0)

    @property
    def has_direct(self) -> bool:
        """Whether any bridge that can supply this bucket's objects is reachable directly, without a relay."""
        return any(map(self.is_direct, self.twins))

    @contextmanager
    def direct_only(self, root: bytes) -> Iterator[None]:
        """Request the content with the hash `root` only over direct links, until the `with` block ends."""
        self._direct_roots.add(root)
        try:
            with avoiding_relays(True):
                yield
        finally:
            self._direct_roots.discard(root)

    async def pieces(
        self, wanted: Sequence[Piece], reservation: Reservation | None = None, only: int | None = None
    ) -> tuple[list[bytes | memoryview], int]:
        """Fetch the `wanted` byte ranges of S3 objects from the first bridge that has them.

        Return the data of each range, and that bridge's twin id. The result may cover only the first few ranges, but at
        least one.

        `reservation` is the size reserved for the response within the limit on outstanding data. Without it,
        nothing is compressed. If the twin id `only` is given, no other twin is asked.

        Raises:
            NotThere: no source has the first range; the message lists each source's response.
            NotFetched: no source responds.
            TooLarge: the ranges compress less than `reservation` expects.
        """
        length = sum(piece.length for piece in wanted)
        reservation = reservation or Reservation(length, length, 0)
        errors: list[str] = []
        error_type = NotFetched
        for twin in self._order() if only is None else [only]:
            if wanted[0].root in self._direct_roots and not self.is_direct(twin):
                errors.append(f"twin {twin}: no direct link, and the object is above `relay-bytes`")
                continue
            try:
                found = read_bytes_answer(await self._data_of(twin, wanted, reservation), wanted[0].length)
                if not found:
                    raise BadRecord("the response contains no piece")
            except (RmbError, TimeoutError) as error:
                errors.append(f"twin {twin}: {str(error) or 'no response'}")
                continue
            whole = []
            for data, piece in zip(found, wanted, strict=False):
                if isinstance(data, str) or len(data) != piece.length:
                    is_archived = error_type is Archived or (twin == self.twins[0] and data == ARCHIVED)
                    error_type = Archived if is_archived else NotThere
                    errors.append(f"twin {twin}: {data if isinstance(data, str) else 'a piece of another length'}")
                    break
                whole.append(data)
            if whole:
                return whole, twin
        raise error_type("; ".join(dict.fromkeys(errors)))

    async def _data_of(self, twin: int, wanted: Sequence[Piece], reservation: Reservation) -> bytes:
        """Request the byte ranges `wanted` from `twin`, and return the response in its uncompressed form."""
        question = BytesQuestion(self.network, self.author, self.bucket, wanted, reservation.zstd_bytes_max)
        plain = answer = await self._measured(twin, question.to_bytes(), reservation.wire_bytes)
        bytes_max = reservation.length + len(wanted) * PIECE_OVERHEAD_BYTES
        if len(answer) > bytes_max:
            raise BadRecord("the response is larger than the requested pieces")
        if reservation.zstd_bytes_max and not is_plain(answer):
            try:
                plain = await asyncio.to_thread(unpacked, answer, bytes_max)
            except TooLarge:
                if reservation.length <= reservation.zstd_bytes_max:
                    raise BadRecord("the response rejects pieces that are within the requested size") from None
                self.window.note_ratio(reservation.length, reservation.length)
                raise
        if reservation.zstd_bytes_max and plain:
            self.window.note_ratio(len(plain), len(answer))
        self.received_bytes += len(answer)
        self.saved_bytes += max(0, len(plain) - len(answer))
        return plain

    async def _measured(self, twin: int, question: bytes, wire_bytes: int) -> bytes:
        clock = asyncio.get_running_loop().time
        timeout_s = self.window.timeout_s(wire_bytes)
        request = self.window.start(wire_bytes, clock())
        try:
            answer = await self.answer_of(twin, BYTES, question, timeout_s)
        except BaseException as error:
            self.window.fail(request, is_lost=isinstance(error, NoAnswer | TimeoutError))
            raise
        self.window.finish(request, twin, clock(), len(answer))
        return answer

    async def answer_of(self, twin: int, command: str, question: bytes, timeout_s: float, grace_s: float = 0) -> bytes:
        """Send `command` with the payload `question` to the bridge of `twin`, and return the response.

        If the request fails, other bridges are tried before this twin for a while. The first `grace_s` seconds count
        neither towards `timeout_s` nor as waiting.
        """
        clock = asyncio.get_running_loop().time
        began_s = clock() + grace_s
        timeout = asyncio.timeout(None)
        self._open[timeout] = twin, time.monotonic() + grace_s
        try:
            async with timeout:
                answer = await self.ask(twin, command, question, timeout_s + grace_s)
        except (RmbError, TimeoutError):
            self.rest(twin, max(REST_S, REST_SHARE * (clock() - began_s)))
            raise
        finally:
            del self._open[timeout]
        self.responses += 1
        return answer

    def rest(self, twin: int, for_s: float = REST_S) -> None:
        """Deprioritise a twin for `for_s` seconds, so that other sources are tried first."""
        self._deprioritised_until_s[twin] = asyncio.get_running_loop().time() + for_s

    def sent_wrong(self, twin: int) -> None:
        """Record that a twin sent data that failed hash verification, and try other sources first for a while."""
        self.wrong[twin] += 1
        self.rest(twin)

    def _order(self) -> list[int]:
        """Return the twin ids of the bridges that can supply objects, in the order in which to try them.

        The order rotates with each call. Directly connected bridges come first, and those that failed recently come
        last.
        """
        now_s = asyncio.get_running_loop().time()
        self._turn += 1
        turn = self._turn % len(self.twins)
        turned = [*self.twins[turn:], *self.twins[:turn]]
        return sorted(
            turned, key=lambda twin: (self._deprioritised_until_s.get(twin, 0) > now_s, not self.is_direct(twin))
        )

"""Passes each request that arrives over a direct link (QUIC, without a relay) to the function registered for its
command.
"""

import logging
from collections import Counter
from collections.abc import Awaitable, Callable

from rmb_peer.direct.core.frames import ANSWER_BYTES_MAX, BadFrame, Question, Reply
from rmb_peer.direct.core.peers import peer_name
from rmb_peer.direct.core.quota import Quota
from rmb_peer.direct.errors import NoDirectLink
from rmb_peer.direct.quic import Stream
from rmb_peer.endpoint.answers import UnknownCommand
from rmb_peer.protocol.errors import RmbError
from rmb_peer.runtime.logs import event, get_logger

ANSWERS_MAX = 4096
"""Maximum number of responses waiting to be sent. Further requests get error 429."""

ANSWERS_BYTES_MAX = 4 * ANSWER_BYTES_MAX
"""Maximum total size of the responses waiting to be sent."""

SHARES = 4
"""Divisor for the per-peer quota of unsent responses: each peer may use 1/`SHARES` of the limits.

A peer that does not read its responses therefore cannot block the others.
"""

Handler = Callable[[int, str, bytes], Awaitable[bytes]]
"""A function that answers a request on a direct link: it takes the peer id, command and payload, and returns the
response payload.

If it raises an `RmbError`, that error is sent to the caller.
"""

_LOG = get_logger("direct")


class RequestDispatcher:
    """A router that passes each request from a direct link to the handler of its command, and sends the response.

    It limits the responses that wait to be sent, in total and per peer.

    Attributes:
        counts: the numbers of answered and unanswered requests.
    """

    def __init__(self) -> None:
        self._handlers: list[tuple[str, Handler]] = []
        self._left = Quota(ANSWERS_MAX, ANSWERS_BYTES_MAX, SHARES)
        self.counts: Counter[str] = Counter()

    def on_request(self, prefix: str, handler: Handler) -> None:
        """Register `handler` to answer the direct-link requests whose command starts with `prefix`.

        The longest matching prefix wins.
        """
        self._handlers.append((prefix, handler))
        self._handlers.sort(key=lambda entry: len(entry[0]), reverse=True)

    async def answer(self, peer: int, stream: Stream, question: bytes) -> None:
        """Decode the request `question` from `peer`, call the function registered for its command, and send the result
        on `stream`.

        Send error 429 instead if too many responses are waiting to be sent.
        """
        try:
            reply = await self._reply(peer, Question.from_bytes(question))
            size_bytes = len(reply.payload)
            if not self._left.enter(peer, size_bytes):
                await stream.answer(Reply.error(429, "too many responses are waiting to be sent: try again later"))
                return
            try:
                await stream.answer(reply)
            finally:
                self._left.leave(peer, size_bytes)
            self.counts["answered"] += 1
        except (NoDirectLink, BadFrame) as error:
            self.counts["not answered"] += 1
            event(_LOG, logging.DEBUG, "cannot respond to a request", peer=peer_name(peer), reason=str(error))

    async def _reply(self, peer: int, question: Question) -> Reply:
        try:
            answer = await self._handler(question.command)(peer, question.command, question.payload)
        except RmbError as error:
            return Reply.error(error.code, str(error))
        except Exception:  # noqa: BLE001  # logged, and reported to the caller
            about = {"fields": {"peer": peer_name(peer), "command": question.command}}
            _LOG.exception("a handler failed", extra=about)
            return Reply.error(500, "the request could not be handled")
        if len(answer) > ANSWER_BYTES_MAX:
            return Reply.error(413, f"the response is too large ({len(answer)} bytes): request less at a time")
        return Reply(answer)

    def _handler(self, command: str) -> Handler:
        for prefix, handler in self._handlers:
            if f"{command}.".startswith(prefix):
                return handler
        raise UnknownCommand(command)

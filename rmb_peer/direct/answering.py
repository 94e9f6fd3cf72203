"""Answers what others ask over direct links."""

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
"""Answers that have not left yet. Further questions get error 429."""

ANSWERS_BYTES_MAX = 4 * ANSWER_BYTES_MAX
"""Their bytes."""

SHARES = 4
"""One peer gets a quarter of both, so a peer that does not read its responses blocks no other."""

Handler = Callable[[int, str, bytes], Awaitable[bytes]]
"""Answers a command with a payload, asked by a peer; an `RmbError` that it raises is told."""

_LOG = get_logger("direct")


class Answering:
    """The handlers, and how much of what they answer may wait.

    Attributes:
        counts: questions answered, and those that were not.
    """

    def __init__(self) -> None:
        """Begin without handlers."""
        self._handlers: list[tuple[str, Handler]] = []
        self._left = Quota(ANSWERS_MAX, ANSWERS_BYTES_MAX, SHARES)
        self.counts: Counter[str] = Counter()

    def on_request(self, prefix: str, handler: Handler) -> None:
        """Hand questions to `handler` whose command begins with `prefix`; of several prefixes the longest counts."""
        self._handlers.append((prefix, handler))
        self._handlers.sort(key=lambda entry: len(entry[0]), reverse=True)

    async def answer(self, peer: int, stream: Stream, question: bytes) -> None:
        """Answer one question."""
        try:
            reply = await self._reply(peer, Question.from_bytes(question))
            size_bytes = len(reply.payload)
            if not self._left.enter(peer, size_bytes):
                await stream.answer(Reply.error(429, "too many answers wait to leave: try again later"))
                return
            try:
                await stream.answer(reply)
            finally:
                self._left.leave(peer, size_bytes)
            self.counts["answered"] += 1
        except (NoDirectLink, BadFrame) as error:
            self.counts["not answered"] += 1
            event(_LOG, logging.DEBUG, "a question was not answered", peer=peer_name(peer), reason=str(error))

    async def _reply(self, peer: int, question: Question) -> Reply:
        try:
            answer = await self._handler(question.command)(peer, question.command, question.payload)
        except RmbError as error:
            return Reply.error(error.code, str(error))
        except Exception:  # noqa: BLE001 - the asker hears of it, and it is logged
            about = {"fields": {"peer": peer_name(peer), "command": question.command}}
            _LOG.exception("a handler failed", extra=about)
            return Reply.error(500, "the request could not be handled")
        if len(answer) > ANSWER_BYTES_MAX:
            return Reply.error(413, f"the answer has {len(answer)} bytes: ask for less at a time")
        return Reply(answer)

    def _handler(self, command: str) -> Handler:
        for prefix, handler in self._handlers:
            if f"{command}.".startswith(prefix):
                return handler
        raise UnknownCommand(command)

"""Health checks and lookups at the px member that a gateway uses."""

import asyncio
import logging
from pathlib import Path
from typing import Any

from rmb_peer.px.api.removal import REMOVED, is_removed
from rmb_peer.px.api.socket_client import Agreed, Gap, MemberSocket, MemberUnavailable, connected
from rmb_peer.px.problems import listed_problems, sentence
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.runtime.problems import Severity

RETRY_S = 0.2
"""Delay before reconnecting to an unavailable px member. It is short because the member is local."""

STATUS_S_MAX = 5.0

_LOG = get_logger("order")


async def founded(line: MemberSocket) -> dict[str, Any]:
    """Return the px member's status, after checking that its cluster is bootstrapped.

    Raises:
        MemberUnavailable: the cluster is not bootstrapped, or the member does not respond.
    """
    status = await line.status()
    if not status.get("cluster"):
        raise _unavailable(status, "the px cluster is not bootstrapped yet: `px status` lists the missing members")
    return status


async def agreeing(line: MemberSocket) -> dict[str, Any]:
    """Return the px member's status, after checking that it has a quorum and so can commit messages.

    Raises:
        MemberUnavailable: the member has no cluster or no quorum, or does not respond.
    """
    status = await founded(line)
    if not status["majority"]:
        raise _unavailable(status, "the px member reaches no majority: `px status` lists the missing members")
    return status


async def message_at(socket: Path, number: int) -> Agreed | Gap:
    """Return the message with this number in the px log, or a `Gap` if the member no longer retains it."""
    async with connected(socket) as line:
        line.follow(number)
        while not (found := await line.followed()):
            pass
    return found[0]


def _unavailable(status: dict[str, Any], reason: str) -> MemberUnavailable:
    return MemberUnavailable(REMOVED.format(status["member"]) if is_removed(status) else reason)


class MemberWatch:
    """Health monitor for the px member. It logs when and why messages cannot be committed.

    Attributes:
        trouble: why messages cannot be committed; `None` while the member is healthy.
        number: the position of the last message in the log, as the member last reported it.
    """

    def __init__(self, socket: Path) -> None:
        self._socket = socket
        self.trouble: str | None = "the px member has not responded yet"
        self.number = 0

    async def look(self) -> None:
        """Poll the px member's status once, and log any change in its health."""
        try:
            async with asyncio.timeout(STATUS_S_MAX), connected(self._socket) as line:
                status = await agreeing(line)
            self.number = status["number"]
            critical = (problem for problem in listed_problems(status) if problem.severity is Severity.CRITICAL)
            trouble = next(map(sentence, critical), None)
        except MemberUnavailable as error:
            trouble = str(error)
        except TimeoutError:
            trouble = f"the px member at {self._socket} does not respond"
        if trouble is None and self.trouble is not None:
            event(_LOG, logging.INFO, "messages are ordered", socket=str(self._socket))
        elif trouble != self.trouble:
            event(_LOG, logging.WARNING, "ordered messages wait", reason=trouble)
        self.trouble = trouble

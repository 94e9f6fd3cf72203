"""The px member that a gateway speaks to: whether it is there, and what it says of its cluster."""

import asyncio
import logging
from pathlib import Path
from typing import Any

from rmb_peer.px.api.socket_client import MemberSocket, MemberUnavailable, connected
from rmb_peer.runtime.logs import event, get_logger

RETRY_S = 0.2
"""Pause before a member that is away is tried again; it is on this machine."""

STATUS_S_MAX = 5.0

_LOG = get_logger("order")


async def founded(line: MemberSocket) -> dict[str, Any]:
    """The status of a member that belongs to a cluster.

    Raises:
        MemberUnavailable: it does not yet, or does not answer.
    """
    status = await line.status()
    if not status.get("cluster"):
        raise MemberUnavailable("the px cluster is not founded yet: `px status` says who is missing")
    return status


async def agreeing(line: MemberSocket) -> dict[str, Any]:
    """The status of a member that can get messages agreed now.

    Raises:
        MemberUnavailable: it cannot.
    """
    status = await founded(line)
    if not status["majority"]:
        raise MemberUnavailable("the px member reaches no majority: `px status` says who is missing")
    return status


class MemberWatch:
    """Tells the operator when nothing can be agreed, and why.

    Attributes:
        trouble: why; `None` when all is well.
        number: of the last message that the member was seen to have.
    """

    def __init__(self, socket: Path) -> None:
        self._socket = socket
        self.trouble: str | None = "the px member has not answered yet"
        self.number = 0

    async def look(self) -> None:
        """Ask the member once, and log what has changed."""
        trouble = None
        try:
            async with asyncio.timeout(STATUS_S_MAX), connected(self._socket) as line:
                self.number = (await agreeing(line))["number"]
        except MemberUnavailable as error:
            trouble = str(error)
        except TimeoutError:
            trouble = f"the px member at {self._socket} is silent"
        if trouble is None and self.trouble is not None:
            event(_LOG, logging.INFO, "messages are ordered", socket=str(self._socket))
        elif trouble != self.trouble:
            event(_LOG, logging.WARNING, "ordered messages wait", reason=trouble)
        self.trouble = trouble

"""Restarting of a bridge's subscription or publication after an unexpected error, while the others keep running."""

import asyncio
import logging
import random
from collections.abc import Awaitable, Callable

from rmb_peer.protocol.backoff import Backoff
from rmb_peer.runtime.concurrency.tasks import first_error
from rmb_peer.runtime.display.printable import printable
from rmb_peer.runtime.logs import event, get_logger

RETRY_S_FIRST = 0.5
RETRY_S_MAX = 30.0

REASON_CHARACTERS_MAX = 500

_LOG = get_logger("bridge")


def short(reason: str) -> str:
    """Return untrusted text as one printable line of bounded length, for the status and logs."""
    return printable(reason[:REASON_CHARACTERS_MAX])


def unexpected(error: BaseException) -> str:
    """Return a one-line description of an unexpected error, or of the first error in an exception group."""
    error = first_error(error)
    return short(f"{type(error).__name__}: {error}")


async def keep_running(work: Callable[[], Awaitable[None]], failed: Callable[[str], None]) -> None:
    """Run `work` until cancelled. After an error, report it to `failed`, and restart `work` with backoff."""
    backoff = Backoff(RETRY_S_FIRST, RETRY_S_MAX, random.random)
    clock = asyncio.get_running_loop().time
    while True:
        began_s = clock()
        try:
            await work()
        except Exception as error:  # noqa: BLE001 - shown in the status, and retried
            reason = unexpected(error)
            failed(reason)
            event(_LOG, logging.ERROR, "restarting a subscription or publication", reason=reason)
            _LOG.debug("the error that caused the restart", exc_info=error)
        if clock() - began_s > RETRY_S_MAX:
            backoff.reset()
        await asyncio.sleep(backoff.next_s())

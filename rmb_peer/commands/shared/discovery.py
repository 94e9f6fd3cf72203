"""The error handling that `rmb-peer peers` and `rmb-peer commands` share."""

from collections.abc import Callable
from typing import TYPE_CHECKING

from rmb_peer.commands.shared.command_line import EXIT_FAILED, EXIT_TIMEOUT, EXIT_USAGE, complain, redis_unreachable
from rmb_peer.commands.shared.store import EXIT_NO_STORE
from rmb_peer.runtime.display.printable import printable

if TYPE_CHECKING:
    from rmb_peer.sdk.sync import SyncClient


def with_client(prog: str, url: str, work: "Callable[[SyncClient], int]", *, if_silent: str = "") -> int:
    """Call `work` with a client of the gateway whose Redis is at `url`, and return its exit code.

    If a request fails, print the error and return the exit code for it. `if_silent` is advice that is printed if the
    gateway sent the request and no response came.
    """
    from rmb_peer.sdk.errors import CallError, NoAnswer, NotTaken, StoreUnavailable
    from rmb_peer.sdk.sync import SyncClient

    try:
        client = SyncClient(url)
    except ValueError as error:
        complain(prog, redis_unreachable(url, error))
        return EXIT_NO_STORE
    try:
        with client:
            return work(client)
    except StoreUnavailable as error:
        complain(prog, redis_unreachable(url, error.reason))
        return EXIT_NO_STORE
    except CallError as error:
        complain(prog, printable(str(error)))
        if if_silent and isinstance(error, NoAnswer) and not isinstance(error, NotTaken):
            complain(prog, if_silent)
        return EXIT_TIMEOUT if isinstance(error, NoAnswer) else EXIT_FAILED
    except ValueError as error:
        complain(prog, printable(str(error)))
        return EXIT_USAGE

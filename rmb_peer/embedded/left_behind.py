"""Reports the data of an embedded Redis that a gateway or relay has left behind for another server."""

import asyncio
import logging
import os
from pathlib import Path

from rmb_peer.embedded.valkey import STORE_FOLDER
from rmb_peer.embedded.valkey_socket import url_in
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.runtime.problems import Problem, ProblemSource, Severity
from rmb_peer.store.library import responds

_ANSWER_S_MAX = 20.0
_LOG = get_logger("store")


async def left_behind(folder: Path, *, is_new: bool) -> ProblemSource:
    """Log a warning if `folder` has data that no embedded server runs on, and return the source of that problem.

    `is_new` says that the program has found its Redis unused. Only then is it certain that the data was not moved.
    """
    store = folder / STORE_FOLDER
    if not await asyncio.to_thread(lambda: os.path.lexists(store) and not responds(url_in(folder), _ANSWER_S_MAX)):
        return tuple
    cause = f"The embedded Redis in {folder} is no longer used, and may hold waiting messages, keys and pins"
    remedy = (
        f"to keep them, stop this program, run `backup FILE --data {folder}`, and `restore` into an empty database. "
        f"Once no server needs {store}, rename it"
    )
    event(_LOG, logging.WARNING, "embedded data is left behind", reason=cause, advice=remedy)
    problem = Problem("embedded_data_unused", Severity.ERROR if is_new else Severity.WARNING, cause, remedy)
    return lambda: [problem] if os.path.lexists(store) else []

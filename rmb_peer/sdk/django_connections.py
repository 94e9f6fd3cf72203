"""Closes Django's connections around handlers, as Django does around views and Celery around tasks.

A connection belongs to a thread, and stays broken after a restart of its database until that thread closes it.
This module never imports Django.
"""

import asyncio
import sys
from contextlib import suppress

from rmb_peer.runtime.logs import get_logger

_LOG = get_logger("service")


def close_connections() -> None:
    """Close this thread's caches, and its database connections that are broken or older than `CONN_MAX_AGE`."""
    if not _is_django_used():
        return
    try:
        sys.modules["django.db"].close_old_connections()
        if close_caches := getattr(sys.modules.get("django.core.cache"), "close_caches", None):
            close_caches()
    except Exception:  # noqa: BLE001 - must not replace the handler's outcome
        _LOG.exception("cannot close Django's connections")


class SharedConnections:
    """The database connections of the thread in which asgiref runs all `sync_to_async` code, one call at a time.

    Programs rely on that order, so a request gets no thread of its own. Other tasks may have open cursors there, so
    only broken connections are closed.
    """

    def __init__(self) -> None:
        self._check: asyncio.Task[None] | None = None

    async def queue_check(self) -> None:
        """Have broken connections closed before the caller's next query. Do not wait, because the thread may hang."""
        if not _is_django_used() or "asgiref.sync" not in sys.modules:
            return
        if self._check is None or self._check.done():
            self._check = asyncio.create_task(_check_in_shared_thread())
        await asyncio.sleep(0)  # the task submits its call first


async def _check_in_shared_thread() -> None:
    with suppress(RuntimeError):  # Python is exiting
        await sys.modules["asgiref.sync"].sync_to_async(_close_broken_connections)()


def _close_broken_connections() -> None:
    try:
        for database in sys.modules["django.db"].connections.all():
            if database.connection is not None and not database.in_atomic_block and not database.is_usable():
                database.close()
    except Exception:  # noqa: BLE001 - the handler's own query reports a lasting failure
        _LOG.exception("cannot close Django's connections")


def _is_django_used() -> bool:
    is_imported = hasattr(sys.modules.get("django.db"), "close_old_connections")
    return is_imported and bool(sys.modules["django.conf"].settings.configured)

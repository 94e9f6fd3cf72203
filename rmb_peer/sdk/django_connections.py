"""Closes Django's connections around handlers, as Django does around views and Celery around tasks.

A connection belongs to a thread, and stays broken after a restart of its database until that thread closes it.
This module never imports Django.
"""

import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress

from rmb_peer.runtime.logs import get_logger

_LOG = get_logger("service")


def close_connections(*, only_old: bool = True) -> None:
    """Close this thread's caches, and its database connections that are broken or older than `CONN_MAX_AGE`."""
    if not _is_django_used():
        return
    try:
        if only_old:
            sys.modules["django.db"].close_old_connections()
        else:
            sys.modules["django.db"].connections.close_all()
        if close_caches := getattr(sys.modules.get("django.core.cache"), "close_caches", None):
            close_caches()
    except Exception:  # noqa: BLE001 - must not replace the handler's outcome
        _LOG.exception("cannot close Django's connections")


@contextmanager
def own_query_thread() -> Iterator[None]:
    """Give the block's async queries their own thread, as in an async view, and close its connections afterwards.

    In a shared thread, that would close other requests' cursors. The thread starts only with the first query.
    `async with ThreadSensitiveContext()` is not used, because it waits for a hung query even after a timeout.
    """
    if not _is_django_used() or (asgiref := sys.modules.get("asgiref.sync")) is None:
        yield
        return
    context = asgiref.ThreadSensitiveContext()
    token = asgiref.SyncToAsync.thread_sensitive_context.set(context)
    try:
        yield
    finally:
        with suppress(ValueError):  # an abandoned task is garbage-collected in another context
            token.var.reset(token)
        if thread := asgiref.SyncToAsync.context_to_thread_executor.pop(context, None):
            with suppress(RuntimeError):  # Python is exiting
                thread.submit(close_connections, only_old=False)
            thread.shutdown(wait=False)


def _is_django_used() -> bool:
    is_imported = hasattr(sys.modules.get("django.db"), "close_old_connections")
    return is_imported and bool(sys.modules["django.conf"].settings.configured)

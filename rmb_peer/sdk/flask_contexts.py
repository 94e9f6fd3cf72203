"""Gives each job its own Flask application context, as Flask does for views. This module never imports Flask.

A job would otherwise inherit the context in which its service runs, and with it `g` and the database session.
"""

import sys
from concurrent.futures import Future
from contextvars import Context, copy_context
from functools import cache
from typing import Any

from rmb_peer.runtime.logs import get_logger

_LOG = get_logger("service")


def _holds_rows(application: Any) -> bool:
    """Return whether the program holds rows of the current session. Another session would not save their changes."""
    session = getattr(application.extensions.get("sqlalchemy"), "session", None)
    return session is not None and bool(session.identity_map or session.new)


@cache
def _warn_of_sharing() -> None:
    _LOG.warning(
        "all jobs share one Flask context and `db.session`, because the program holds rows of it. "
        "Call `db.session.close()` before the service runs, and let each handler load the rows that it changes"
    )


class JobContext:
    """Encloses one job, in a task of its own. Without a current Flask application, it does nothing.

    It also does nothing, except warn, while the program holds database rows: jobs then share the program's session.
    A job can move between its task and threads, but Flask pops a context only in the `Context` that has pushed it.

    Attributes:
        thread: the job's latest work in a thread. If that outlasts the block, so does the application context.
    """

    def __init__(self) -> None:
        self.thread: Future[Any] | None = None
        self._pushed: tuple[Context, Any] | None = None

    def __enter__(self) -> None:
        flask: Any = sys.modules.get("flask")
        if not (hasattr(flask, "has_app_context") and flask.has_app_context()):
            return
        if _holds_rows(flask.current_app):
            _warn_of_sharing()
            return
        home = copy_context()
        application = flask.current_app.app_context()
        home.run(application.push)
        self._pushed = home, application
        for variable, value in home.items():
            variable.set(value)

    def __exit__(self, _: object, error: BaseException | None, __: object) -> None:
        if self.thread is None:
            self.close(error)
        elif self._pushed is not None:
            self.thread.add_done_callback(lambda _: self.close(error))

    def close(self, error: BaseException | None) -> None:
        """Run the application's teardown functions, once. A thread calls this itself, as they may be bound to it."""
        if self._pushed is None:
            return
        (home, application), self._pushed = self._pushed, None
        try:
            home.run(application.pop, error)
        except Exception:  # noqa: BLE001 - must not replace the handler's outcome
            _LOG.exception("the teardown of Flask's application context failed")

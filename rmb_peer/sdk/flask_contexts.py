"""Gives each job its own Flask application context, as Flask does for views. This module never imports Flask.

Jobs would otherwise share the context in which their service runs, and with it the database session. The new context
inherits from the program's `g`, which may select a tenant or a database (docs/guides/frameworks.md).
"""

import sys
from concurrent.futures import Future
from contextvars import Context, copy_context
from functools import cache
from typing import Any, Literal, get_args

from rmb_peer.runtime.logs import get_logger
from rmb_peer.sdk.flask_values import is_immutable, is_plain, prepare, recover, stand_in, works_in_this_thread

FlaskContext = Literal["inherit-immutable", "inherit-mutable", "empty", "shared"]

_MUTABLE = "it is mutable, or too large to check"
_AT_ONCE = "several jobs could use it at once"
_BROKEN = "its database connection has broken"
_POOLED = "a teardown function has failed with it, as one does that returns it to a pool"
_LACKING = "Flask jobs do not inherit `g.%s`, because %s. "
_CREATE_IT = _LACKING + "Create it in the handler, or choose another `flask_context`"
_ALLOW_IT = _LACKING + (
    'If they need nothing from `g`, pass `flask_context="empty"` to `Service`. '
    'If they need this value, pass `flask_context="inherit-mutable"`'
)
_CHOOSE = (
    "Flask jobs inherit `g.%s` from the program, so a cached value is never loaded again. "
    'Pass `flask_context="inherit-immutable"` to `Service` if they need it, or else `flask_context="empty"`'
)
_LOG = get_logger("service")
_borrowers: dict[int, "JobContext"] = {}  # by the id of an inherited object; a program may run several services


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


class FlaskJobs:
    """What the jobs of one service have in common.

    Attributes:
        context: the service's option `flask_context`.
        concurrency: how many jobs can run at once, in all commands together.
        retired: by the id of an object of the program, why jobs no longer inherit it, and that object.
    """

    def __init__(self, context: FlaskContext | None = None) -> None:
        if context not in (None, *get_args(FlaskContext)):
            raise ValueError(f"flask_context is one of {', '.join(get_args(FlaskContext))}, not {context!r}")
        self.context = context
        self.concurrency = 0
        self.retired: dict[int, tuple[str, object]] = {}
        self._warned: set[str] = set()

    def warn_once(self, text: str, name: str, *details: str) -> None:
        """Log a warning about a value of the program's `g`. `name` and `details` fill the placeholders of `text`."""
        if name not in self._warned:
            self._warned.add(name)
            _LOG.warning("%s (docs/guides/frameworks.md)", text % (name, *details))


class JobContext:
    """Encloses one job, in a task of its own. Without a current Flask application, it does nothing.

    It also does nothing, except warn, while the program holds database rows: jobs then share the program's session.
    A job can move between its task and threads, but Flask pops a context only in the `Context` that has pushed it.

    Attributes:
        thread: the job's latest work in a thread. If that outlasts the block, so does the application context.
    """

    def __init__(self, jobs: FlaskJobs | None = None) -> None:
        self._jobs = jobs or FlaskJobs()
        self._offered: dict[str, object] = {}
        self._mutable: dict[str, object] = {}  # the inherited values that can change
        self._borrowed: list[object] = []  # those of them that are not plain
        self.thread: Future[Any] | None = None
        self._pushed: tuple[Context, Any] | None = None

    def __enter__(self) -> None:
        flask: Any = sys.modules.get("flask")
        if self._jobs.context == "shared" or not (hasattr(flask, "has_app_context") and flask.has_app_context()):
            return
        if _holds_rows(flask.current_app):
            _warn_of_sharing()
            return
        if self._jobs.context != "empty":
            self._offered = {name: flask.g.get(name) for name in list(flask.g)}
        home = copy_context()
        application = flask.current_app.app_context()
        home.run(application.push)
        self._pushed = home, application
        for variable, value in home.items():
            variable.set(value)

    def inherit(self) -> None:
        """Copy values from the program's `g`. Call this in the thread that runs the handler."""
        if self._pushed is None:
            return
        own = self._pushed[1].g
        for name, value in self._offered.items():
            if name in own:  # a receiver of `appcontext_pushed` has set it for this job
                continue
            if is_immutable(value):
                self._inherit_immutable(own, name, value)
            elif self._jobs.context == "inherit-mutable":
                self._inherit_mutable(own, name, value)
            elif not name.startswith("_"):  # extensions create their private entries in each context
                self._jobs.warn_once(_ALLOW_IT, name, _MUTABLE)

    def _inherit_immutable(self, own: Any, name: str, value: object) -> None:
        setattr(own, name, value)
        if self._jobs.context is None:  # only the program knows whether it is a setting or a cache
            self._jobs.warn_once(_CHOOSE, name)

    def _inherit_mutable(self, own: Any, name: str, value: object) -> None:
        obstacle = None if is_plain(value) else self._borrow(value)
        if obstacle:
            self._jobs.warn_once(_CREATE_IT, name, obstacle)
            return
        self._mutable[name] = value
        setattr(own, name, value)

    def _borrow(self, value: object) -> str | None:
        """Reserve an object of the program for this job, or return why the job cannot use it."""
        if self._jobs.concurrency > 1:
            return _AT_ONCE
        if id(value) in self._jobs.retired:
            return self._jobs.retired[id(value)][0]
        if not works_in_this_thread(value):
            return "its SQLite connection is closed, or lacks `check_same_thread=False`"
        if _borrowers.setdefault(id(value), self) is not self:
            return _AT_ONCE
        if prepare(value):
            self._borrowed.append(value)
            return None
        del _borrowers[id(value)]
        return _BROKEN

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
        shown: list[object] = []
        try:
            shown = home.run(self._protect_inherited, application.g, error)
            home.run(application.pop, error)
        except Exception:  # noqa: BLE001 - must not replace the handler's outcome
            _LOG.exception("the teardown of Flask's application context failed")
            self._jobs.retired |= {id(value): (_POOLED, value) for value in shown}
        finally:
            for value in self._borrowed:
                _borrowers.pop(id(value), None)

    def _protect_inherited(self, own: Any, error: BaseException | None) -> list[object]:
        """Hide the program's objects from this job's teardown functions. Return those that have a stand-in instead."""
        shown = []
        for value in self._borrowed:
            if not recover(value, has_job_failed=error is not None):
                self._jobs.retired[id(value)] = _BROKEN, value
        for name, value in self._mutable.items():
            if own.get(name) is value:
                own.pop(name)
                if (substitute := stand_in(value)) is not None:
                    setattr(own, name, substitute)
                    shown.append(value)
        return shown

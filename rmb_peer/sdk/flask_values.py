"""Classifies the values of Flask's `g`, and keeps a database connection usable that jobs inherit from their program."""

import copy
import inspect
import sys
from collections.abc import Iterable, Iterator
from dataclasses import fields
from datetime import date, time, timedelta, tzinfo
from enum import Enum
from itertools import islice
from numbers import Number
from pathlib import PurePath
from typing import Any, Literal, cast
from uuid import UUID

_MUTABLE_CONTAINERS = (dict, list, set)
_CONTAINERS = (*_MUTABLE_CONTAINERS, frozenset, tuple)
_SCALARS = (type(None), str, bytes, Number, Enum, UUID, PurePath, date, time, timedelta, tzinfo)
_EXAMINED_MAX = 1000  # items of one value, so that a large cache does not slow each job
_PSYCOPG_IN_ERROR = 3  # libpq's transaction status; 4 is a broken connection


def _is_frozen(value: object) -> bool:
    return bool(getattr(getattr(type(value), "__dataclass_params__", None), "frozen", False))


def _items(value: object) -> list[object]:
    """Return the first items of a container, or the first attributes of another object."""
    if _is_frozen(value):
        return [getattr(value, one.name, None) for one in fields(cast(Any, value))]
    holder: Any = value if issubclass(type(value), _CONTAINERS) else getattr(value, "__dict__", {})
    items: Iterable[object] = holder.values() if isinstance(holder, dict) else holder
    return list(islice(items, _EXAMINED_MAX))


def _parts(value: object) -> Iterator[object]:
    """Yield a value and the first items at any depth of its containers and frozen dataclasses."""
    found = [value]
    for one in islice(found, _EXAMINED_MAX):
        yield one
        if len(found) < _EXAMINED_MAX and _has_items(one):
            found += _items(one)


def _has_items(value: object) -> bool:
    return issubclass(type(value), _CONTAINERS) or _is_frozen(value)


def _is_data(part: object) -> bool:
    return issubclass(type(part), _SCALARS) or _has_items(part)


def is_plain(value: object) -> bool:
    """Return whether a value is only data: a text, number or the like, or a container or frozen dataclass of those."""
    return all(_is_data(part) for part in _parts(value))


def is_immutable(value: object) -> bool:
    """Return whether a value is plain and has no list, set or dictionary. False if it is too large to examine."""
    for count, part in enumerate(_parts(value), start=1):
        if count == _EXAMINED_MAX or issubclass(type(part), _MUTABLE_CONTAINERS) or not _is_data(part):
            return False
    return True


def _is_connection(value: object) -> bool:
    methods = [getattr(type(value), name, None) for name in ("commit", "rollback", "close")]
    return all(callable(one) and not inspect.iscoroutinefunction(one) for one in methods)


def _connections_in(value: object) -> list[Any]:
    """Return the value if it is a blocking database connection or session, or else those that it holds directly."""
    if _is_connection(value):
        return [value]
    is_cursor = hasattr(type(value), "fetchone")
    return list(filter(_is_connection, [getattr(value, "connection", None)] if is_cursor else _items(value)))


def works_in_this_thread(value: object) -> bool:
    """Return false for a SQLite connection that is closed or bound to another thread, and for an object with one."""
    sqlite: Any = sys.modules.get("sqlite3")
    for connection in _connections_in(value) if sqlite else ():
        if isinstance(connection, sqlite.Connection):
            try:
                connection.cursor().close()
            except sqlite.ProgrammingError:
                return False
    return True


def _psycopg_status(connection: Any) -> int | None:
    return getattr(getattr(connection, "info", None), "transaction_status", None)


def _transaction(connection: Any) -> Literal["none", "open", "failed"]:
    """Return the state of a connection of psycopg, SQLAlchemy or SQLite. Any other counts as "open"."""
    try:
        status = _psycopg_status(connection)
        if (status or 0) >= _PSYCOPG_IN_ERROR or getattr(connection, "is_active", True) is False:
            return "failed"
        is_open = getattr(connection, "in_transaction", status != 0)
        return "open" if (is_open() if callable(is_open) else is_open) else "none"
    except Exception:  # noqa: BLE001 - each driver has its own error for a closed connection
        return "failed"


def prepare(value: object) -> bool:
    """Commit what precedes a job, so that its rollback undoes only its own work. Return whether that works."""
    try:
        for connection in _connections_in(value):
            if _psycopg_status(connection) is not None:  # its commit does nothing outside a transaction
                with connection.cursor() as cursor:
                    cursor.execute("SELECT 1")
            connection.commit()
    except Exception:  # noqa: BLE001 - each driver has its own errors
        return False
    return True


def stand_in(value: Any) -> object | None:
    """Return what a job's teardown functions get for an inherited object; `None` unless it has an open transaction."""
    if hasattr(type(value), "fetchone") or all(_transaction(one) != "open" for one in _connections_in(value)):
        return None
    if _is_connection(value):
        return _KeptOpen(value)
    if isinstance(value, list):
        return [_KeptOpen(one) if _is_connection(one) else one for one in value]
    holder = copy.copy(value)
    parts = holder if isinstance(holder, dict) else getattr(holder, "__dict__", {})
    kept = {name: _KeptOpen(one) for name, one in parts.items() if _is_connection(one)}
    if holder is value or not kept:
        return None
    parts.update(kept)
    return cast(object, holder)


def recover(value: object, *, has_job_failed: bool) -> bool:
    """Roll back the value's connections after a failed job or transaction. Return false if one of them is broken."""
    try:
        for connection in _connections_in(value):
            if has_job_failed or _transaction(connection) == "failed":
                connection.rollback()
    except Exception:  # noqa: BLE001 - each driver has its own errors
        return False
    return True


class _KeptOpen:
    """An inherited connection as a job's teardown functions see it: they can commit, but cannot close it."""

    def __init__(self, connection: Any) -> None:
        self._connection = connection

    def close(self) -> None:
        """Discard uncommitted work, as closing would."""
        self._connection.rollback()

    def __getattr__(self, name: str) -> Any:
        if name.startswith("_"):  # by these, a pool would recognise the connection and take it back
            raise AttributeError(name)
        return getattr(self._connection, name)

"""Classification of Redis error replies, consistent across versions of Redis and Valkey. No I/O."""

import re
from enum import Enum
from typing import Any, cast

from rmb_peer.store import exceptions
from rmb_peer.store.url import SENTINEL_FORM

FENCED = "FENCED"
"""Code of the error that rejects a new connection of a process that has lost its lease; see `fence`."""

_NOT_ALLOWED = ("ACL failure in script", "The user executing the script can't")
"""Prefixes that identify a permission error raised in a Lua script. Such an error has no error code of its own.

Redis 7.2 and later use the first, Redis 7.0 and earlier the second.
"""

_NO_LOGIN = ("Authentication required", "HELLO must be called with the client already authenticated")
"""Prefixes of the error that a password-protected server returns to an unauthenticated client."""

_PROTECTED = re.compile(r"DENIED (Redis is r|R)unning in protected mode")
_TOO_MANY_CLIENTS = re.compile(r"max number of clients (\+ cluster connections )?reached")

_NO_DATA_COMMANDS = re.compile(
    r"unknown command ['`](SELECT|[HM]?GET|HMGET|HGETALL|H?SET|H?EXISTS|SCAN|TYPE|TIME|DBSIZE|MULTI|EVAL(SHA)?"
    r"|SCRIPT|[LR]PUSH|B?[LR](POP|MOVE)|[LX](LEN|RANGE)|ZRANGE|ZCARD|SMEMBERS)['`]",
    re.IGNORECASE,
)
"""Pattern for the error of a server that lacks a basic data command, as a Sentinel does."""

_IN_SCRIPT = re.compile(
    r"(?:ERR )?Error running script \(call to f_\w+\): @user_script:\d+: (?:@user_script: \d+: )?-?"
    rf"|(?={'|'.join(_NOT_ALLOWED)})"
)
"""Pattern for the prefix that Redis 6.2 and earlier add to errors raised in a Lua script. Later versions add none."""

_IN_REPLY = "in reply to"
_SCRIPT_CALL = re.compile(r"""redis\.p?call\(["'](\w+)["']""")

_CLUSTER_CLASSES = {
    "ASK": "AskError",
    "CLUSTERDOWN": "ClusterDownError",
    "CROSSSLOT": "ClusterCrossSlotError",
    "MASTERDOWN": "MasterDownError",
    "MOVED": "MovedError",
    "TRYAGAIN": "TryAgainError",
}
"""The error codes that redis-py 5 knows only in its cluster client."""


class StoreCause(Enum):
    """The cause of a Redis error that redis-py has no class for. Each value is the pattern of its texts."""

    BUSY = "^BUSY"
    CANNOT_SAVE = "^MISCONF"
    FENCED_OUT = f"^{FENCED}"
    TEMPORARY = "^(CLUSTERDOWN|LOADING|MASTERDOWN|UNBLOCKED)"
    NO_REPLICAS = "^NOREPLICAS"
    LARGE_VALUE_GONE = "^NOPARCEL"
    WRONG_PASSWORD = "^WRONGPASS"  # noqa: S105
    WRONG_TYPE = "^WRONGTYPE"
    UNKNOWN_PRIMARY = "^No such master"
    CUT = "^(Connection closed by server|Error .*while (writing to|reading from))"
    SILENT = "^(no answer)?$"
    UNKNOWN_COMMAND = "(?i)unknown command"
    NO_PERMISSION = "(?i)no permissions"
    NO_DATABASE = "DB index is out of range"
    OUT_OF_RANGE = "out of range"
    CLUSTER_MODE = "cluster mode"
    COPY_MOVED = "ELSEWHERE"
    MALFORMED = "wrong number of arguments"
    OTHER = ""


def store_cause(error: BaseException | str) -> StoreCause:
    """Classify an error of Redis, or of one of our scripts. The first cause that matches counts."""
    return next(cause for cause in StoreCause if re.search(cause.value, str(error)))


def cannot_save(error: BaseException | str | None) -> bool:
    """Return whether an error says that Redis rejects all writes, because it cannot write to its disk."""
    return error is not None and store_cause(error) is StoreCause.CANNOT_SAVE


class Refused(ConnectionError):
    """A running server has rejected the connection. The text is a complete message."""


def demoted() -> "tuple[type[exceptions.ReadOnlyError], type[exceptions.MasterDownError]]":
    """Return the errors that mean the server is a replica. Only new connections reach the new primary."""
    return exceptions.ReadOnlyError, exceptions.MasterDownError


def is_refusal(text: str) -> bool:
    """Return whether an error's text is one that a server sends to a new connection before it closes it."""
    return bool(_PROTECTED.match(text) or _TOO_MANY_CLIENTS.match(text.removeprefix("ERR ")))


def error_of(text: str) -> "exceptions.RedisError":
    """Convert the text of an error reply to the matching redis-py exception."""
    from redis.asyncio.connection import DefaultParser

    if text.startswith(FENCED):
        return exceptions.ConnectionError(text.removeprefix(FENCED).strip())
    parse: Any = DefaultParser.parse_error
    error = cast(exceptions.RedisError, parse(_IN_SCRIPT.sub("", text, count=1)))
    return exceptions.NoPermissionError(str(error)) if str(error).startswith(_NOT_ALLOWED) else _with_class(error)


def _with_class(error: "exceptions.RedisError") -> "exceptions.RedisError":
    code, _, text = str(error).partition(" ")
    if type(error) is not exceptions.ResponseError or code not in _CLUSTER_CLASSES:
        return error
    return cast(exceptions.RedisError, getattr(exceptions, _CLUSTER_CLASSES[code])(text))


def name_command(error: BaseException, command: str) -> None:
    """Record which command got this error reply, unless that is known. `reason_of` shows it."""
    if not hasattr(error, "__notes__"):
        error.add_note(f"{_IN_REPLY} {command}")


def is_unknown_reply(reason: str) -> bool:
    """Return whether a text from `reason_of` is an error reply of unknown meaning, such as a provider's own."""
    return f", {_IN_REPLY} " in reason


def name_script_calls(error: BaseException, source: object) -> None:
    """If a server forbids a command in scripts, record those that the script calls. Its reply names none."""
    if "from script" in str(error) and (called := _SCRIPT_CALL.findall(str(source))):
        error.add_note(f"whose script calls {', '.join(dict.fromkeys(called))}")


def reason_of(error: BaseException) -> str:
    """Describe a Redis error for users, with advice for a rejected connection or login, and for a Sentinel."""
    text = str(error)
    if _PROTECTED.search(text):
        return (
            "it is in protected mode, and accepts only clients on its own machine: set its requirepass and use "
            "redis://:PASSWORD@HOST:PORT, or on a trusted network set its protected-mode to no"
        )
    if full := _TOO_MANY_CLIENTS.search(text):
        return f"{full[0]}: raise its maxclients, or stop other clients"
    if isinstance(error, exceptions.AuthenticationError):
        if text.startswith(_NO_LOGIN):
            return "it requires a password, as in redis://:PASSWORD@HOST:PORT"
        return f"it rejects the user name or password in the URL, where % must be written as %25 ({text.rstrip('.')})"
    if isinstance(error, exceptions.ResponseError) and (lacked := _NO_DATA_COMMANDS.search(text)):
        return f"it lacks the command {lacked[1].upper()}. If it is a Sentinel, use {SENTINEL_FORM}"
    if type(error) is exceptions.ResponseError and store_cause(error) is StoreCause.OTHER:
        return ", ".join((text.rstrip("."), *notes)) if (notes := getattr(error, "__notes__", ())) else text
    return text or "no answer"

"""What `backup` and `restore` do about the files of durable messages, which no backup has."""

import os
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import orjson

from rmb_peer.queues import keys
from rmb_peer.queues.keys import FILES
from rmb_peer.queues.leasing.leases import GIVEN_UP

_GONE_TEXT = "the receiver was restored from a backup, without this message's file: a worker may have processed it"
_HEAD = re.compile(rb'\{"ver":1,"ref":"([^"]*)","src":"(\d+)"')
_PAGE = 100


def left_out(redis: Any) -> list[str]:
    """Return a warning if messages have files."""
    places = set(redis.hvals(FILES))
    if not places:
        return []
    sent = sum(place.startswith(b"held/") for place in places)
    root = _root(redis) or "the directory of the setting `files`"
    return [
        f"warning: the backup leaves out the files of messages: {sent} in held/ and {len(places) - sent} in in/ of "
        f"{root}. After a restore, a message whose file is not there fails"
    ]


def fail_without_files(redis: Any) -> list[str]:
    """Fail the received requests whose files are gone, as their workers would. Return warnings about all lost files."""
    if (root := _root(redis)) is None:
        return left_out(redis)
    gone = {name: place for name, place in redis.hscan_iter(FILES) if _is_gone(root / os.fsdecode(place))}
    received = {name for name in gone if b" " in name}
    lines = []
    if sent := {place for name, place in gone.items() if name not in received}:
        lines.append(
            f"warning: files that are missing in {root / 'held'}: {len(sent)}. Their messages will fail, unless the "
            "receivers have them already. To prevent that, put the files back before you start the gateway"
        )
    if received:
        failed = _fail(redis, received)
        redis.hdel(FILES, *received)
        lines.append(
            f"warning: files that are missing in {root / 'in'}: {len(received)}. Requests that have therefore failed: "
            f"{failed}. Their senders keep dead letters with the files, unless the work was done since the backup"
        )
    return lines


def _root(redis: Any) -> Path | None:
    """Return the directory that the gateway used last. The paths in waiting requests begin with it."""
    out = redis.get(keys.FILES_OUT)
    return Path(os.fsdecode(out)).parent if out else None


def _is_gone(path: Path) -> bool:
    try:
        path.stat()
    except OSError as error:
        return not isinstance(error, PermissionError)
    return False


def _fail(redis: Any, names: set[bytes]) -> int:
    """Replace the requests `<twin> <uid>` by error responses, and return their number."""
    found = [
        (key, entry, head)
        for key, entry in _waiting(redis)
        if (head := _HEAD.search(entry)) and b"%b %b" % (head[2], head[1]) in names
    ]
    for key, entry, head in found:
        if key == keys.LATER:
            redis.zrem(key, entry)
        else:
            redis.lrem(key, 1, entry)
        error = {"code": GIVEN_UP, "message": _GONE_TEXT}  # with this code, the work counts as "may be done"
        response = {"ver": 1, "ref": head[1].decode(), "dst": head[2].decode(), "dat": "", "err": error}
        redis.lpush(keys.LOCAL_REPLIES, orjson.dumps(response))
    return len(found)


def _waiting(redis: Any) -> Iterator[tuple[bytes | str, bytes]]:
    """Yield each entry that a worker could get, with its key."""
    for prefix in (keys.COMMAND_PREFIX, keys.LEASE_PREFIX):
        for key in set(redis.scan_iter(prefix + "*", count=1000, _type="list")):
            if not key.startswith(keys.SYSTEM_PREFIX.encode()):
                for at in range(0, redis.llen(key), _PAGE):
                    yield from ((key, entry) for entry in redis.lrange(key, at, at + _PAGE - 1))
    for at in range(0, redis.zcard(keys.LATER), _PAGE):
        yield from ((keys.LATER, member) for member in redis.zrange(keys.LATER, at, at + _PAGE - 1))

"""What `backup` and `restore` do about the files of durable messages, which no backup has."""

import os
from pathlib import Path
from typing import Any

import orjson

from rmb_peer.durable.letters.reader import LetterReader
from rmb_peer.queues import keys
from rmb_peer.queues.keys import FILES
from rmb_peer.queues.leasing.leases import GIVEN_UP
from rmb_peer.queues.received.formats import State
from rmb_peer.queues.received.places import LATER
from rmb_peer.queues.received.reading import take_out, walk

_GONE_TEXT = "the receiver was restored from a backup, without this message's file: a worker may have processed it"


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
    store = LetterReader(redis)
    waiting = walk(store, State.LISTED, State.LEASED, *LATER)
    found = [(one, head) for one in waiting if (head := one.head) and head.name.encode() in names]
    error = {"code": GIVEN_UP, "message": _GONE_TEXT}  # with this code, the work counts as "may be done"
    count = 0
    for one, head in found:
        response = orjson.dumps({"ver": 1, "ref": head.uid, "dst": head.source, "dat": "", "err": error})
        count += take_out(store, one, keys.LOCAL_REPLIES, response, is_declined=False)
    return count

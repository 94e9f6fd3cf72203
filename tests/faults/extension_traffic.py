"""A site's programs for durable messages, files, streams and cancellation. They use only the documented Redis lists."""

import asyncio
import base64
import json
import time
from collections import defaultdict
from collections.abc import Mapping
from itertools import count
from pathlib import Path
from random import Random
from typing import Any

from tests.faults.extension_checker import CANCELLED, DURABLE, ERROR, FILE, PART, RESPONSE, STREAM, Entry, History, Sent
from tests.faults.programs_side import EXPIRES_S, exchange, key_of, payload_of, response_to, until_done

KEPT, STREAMED, SLOW, UNSERVED = "faults.kept", "faults.streamed", "faults.slow", "faults.unserved"
"""Commands. This module serves the first, `worker.py` the next two, and nothing the last."""

FILED = "faults.filed"
"""The command of the messages with a file, which this module serves too."""

FILE_SIZES = (0, 1, *[5000] * 14, 100_000, 100_000, 1_000_000, 5_000_000)

STEP_S = 0.1
KEEP_S = 86400
STREAM_EXPIRES_S = 30
OPEN_STREAMS_MAX = 6
PARTS_PER_STEP = 3
"""A reader takes no more, so that long streams run out of credit."""

_RETURNS, _INPUT, _ALL = "faults-extension-ret", "msgbus.system.local", 10**6
_DURABLE_KINDS: tuple[tuple[dict[str, Any], tuple[str, ...]], ...] = (
    ({"one_way": True, "receipt": "delivered"}, ("accepted", "delivered")),
    ({"one_way": True, "receipt": "finished"}, ("accepted", "delivered", "finished")),
    ({}, (RESPONSE,)),
    ({"ret": None}, ()),
)


def part_count(key: str) -> int:
    return Random(key).choice((0, 1, 5, 20, 60))


def part_of(key: str, number: int) -> bytes:
    """The payload of a part, after the name of the handler's run."""
    chance = Random(f"{key} {number}")
    return chance.randbytes(chance.choice((10, 1000, 60_000)))


def file_of(key: str) -> bytes:
    chance = Random(f"{key} file")
    return chance.randbytes(chance.choice(FILE_SIZES))


def _is_kept(path: Path) -> bool:
    """A cancelled message's file stays for an hour. The name of any other in `parts` ends later, with its `keep`."""
    return path.parent.name == "parts" and time.time() < int(path.name.rpartition("-")[2]) <= time.time() + 3600


def filed_key(request: dict[str, Any]) -> str:
    """The key of a request that has its whole file; else empty."""
    key = key_of(request["dat"])
    try:
        return key if Path(request["file"]["path"]).read_bytes() == file_of(key) else ""
    except (KeyError, OSError):
        return ""


class ExtensionSite:
    """Sends to the other site, and serves its durable messages. The record is kept outside Redis.

    `files` is the directory of the gateway's setting, if it has one.
    """

    def __init__(
        self, name: str, redis: Any, receiver: int, seed: int, own: History, other: History, files: Path | None
    ) -> None:
        self.name = name
        self._files = files
        self._cancelled_files: set[str] = set()
        self.sending = True
        self._redis = redis
        self._receiver, self._own, self._other = receiver, own, other
        self._chance = Random(f"{seed} extensions {name}")
        self._numbers = count()
        self._step = 0
        self._due: defaultdict[int, list[tuple[str, str]]] = defaultdict(list)
        self._stream_lists: dict[str, Sent] = {}
        self._repeats: dict[str, tuple[int, Sent, str, dict[str, Any]]] = {}
        self._lock = asyncio.Lock()

    async def run(self) -> None:
        """Work until cancelled."""
        while True:
            if self.sending:
                self._plan()
            await self._exchange({name: PARTS_PER_STEP for name, sent in self._stream_lists.items() if not sent.ended})
            await asyncio.sleep(STEP_S)

    async def read_the_rest(self) -> None:
        """Read what the lists of streams got after their end."""
        await self._exchange(dict.fromkeys(self._stream_lists, _ALL))

    async def left_over(self) -> dict[str, int]:
        """Cancelled requests that are still in the service's list, each with what identifies it; and the files."""
        waiting = map(json.loads, await until_done(lambda: self._redis.lrange(f"msgbus.{UNSERVED}", 0, -1)))
        requests = [f"msgbus.{UNSERVED} {fields | {'dat': key_of(fields['dat'])}}" for fields in waiting]
        files = [str(one) for one in (self._files.glob("*/*") if self._files else ()) if not _is_kept(one)]
        return dict.fromkeys([*requests, *files], 1)

    async def close(self) -> None:
        await self._redis.aclose()

    def _plan(self) -> None:
        chance = self._chance
        for key, (step, sent, command, fields) in list(self._repeats.items()):
            if step <= self._step:
                self._send(sent, command, fields | {"ref": f"{key} again"})
                del self._repeats[key]
        for _ in range(chance.choice((0, 0, 1, 3))):
            self._send_durable(DURABLE, KEPT, *chance.choice(_DURABLE_KINDS))
        if self._files and (self._files / "out").exists() and chance.random() < 0.1:
            if chance.random() < 0.8:
                for _ in range(chance.choice((1, 1, 8))):
                    self._send_durable(FILE, FILED, *chance.choice(_DURABLE_KINDS[:2]))
            else:  # only `left_over` judges it
                self._cancelled_files.add(key := self._new_key(FILE))
                self._send(Sent(FILE, key), UNSERVED, {"one_way": True, "keep": KEEP_S, "receipt": "accepted"})
                del self._own.sent[key]
        if chance.random() < 0.3 and sum(not sent.ended for sent in self._stream_lists.values()) < OPEN_STREAMS_MAX:
            key = self._new_key()
            sent = Sent(chance.choice((STREAM, STREAM, CANCELLED)), key, parts=part_count(key))
            self._stream_lists[f"faults-stream-{key}"] = sent
            self._send(sent, STREAMED, {"stream": True, "ret": f"faults-stream-{key}", "exp": STREAM_EXPIRES_S})
        if chance.random() < 0.3:
            command = chance.choice((SLOW, UNSERVED))
            sent = Sent(CANCELLED, self._new_key(), served=command == SLOW)
            self._send(sent, command, {"keep": KEEP_S, "receipt": "accepted"} if chance.random() < 0.3 else {})

    def _send_durable(self, flow: str, command: str, fields: dict[str, Any], expected: tuple[str, ...]) -> None:
        key, fields = self._new_key(flow), fields | {"keep": KEEP_S}
        if fields.get("receipt") == "delivered":
            fields["key"] = key
            step = self._step + self._chance.choice((0, 3, 50))
            self._repeats[key] = step, Sent(flow, key, expected), command, fields
        self._send(Sent(flow, key, expected), command, fields)

    def _new_key(self, flow: str = "") -> str:
        if flow == FILE:
            return f"{self.name}-file:{101 * next(self._numbers)}"  # its payload must be small
        return f"{self.name}:{next(self._numbers)}"

    def _send(self, sent: Sent, command: str, changes: dict[str, Any]) -> None:
        fields = {
            "ver": 1, "ref": sent.key, "cmd": command, "exp": EXPIRES_S, "dst": [self._receiver], "ret": _RETURNS,
            "dat": base64.b64encode(payload_of(sent.key)).decode(), "now": int(time.time()),
        } | changes  # fmt: skip
        self._own.sent[fields["ref"]] = sent
        if self._files and sent.flow == FILE:
            fields["file"] = f"file-{next(self._numbers)}"
            (self._files / "out" / fields["file"]).write_bytes(file_of(sent.key))
        self._push(_INPUT, fields)
        if sent.flow == CANCELLED and "keep" not in fields:
            self._cancel({"ref": fields["ref"], "ret": fields["ret"]})

    def _cancel(self, cancellation: dict[str, str]) -> None:
        self._push("msgbus.system.cancel", cancellation, self._chance.choice((0, 1, 2, 5, 10)))

    def _push(self, name: str, fields: dict[str, Any], later_steps: int = 0) -> None:
        self._due[self._step + later_steps].append((name, json.dumps(fields)))

    async def _exchange(self, streams: Mapping[str, int]) -> None:
        async with self._lock:
            step, self._step = self._step, self._step + 1
            pops = {_RETURNS: _ALL, f"msgbus.{KEPT}": _ALL, f"msgbus.{FILED}": _ALL, **streams}
            for name, fields in await exchange(self._redis, "faults-extension", step, self._due.pop(step, []), pops):
                (self._serve if name.startswith("msgbus.") else self._record)(fields)

    def _serve(self, request: dict[str, Any]) -> None:
        if request["cmd"] == FILED:
            self._other.delivered_files.append(filed_key(request))
        else:
            self._other.delivered.append(key_of(request["dat"]))
        self._push(request["ret"], response_to(request))

    def _record(self, fields: dict[str, Any]) -> None:
        sent = self._own.sent.get(fields["ref"])
        if fields["ref"] in self._cancelled_files:
            if fields.get("receipt") == "accepted":
                self._cancel({"uid": fields["uid"]})
        elif sent is None:
            self._own.unknown.append(str(fields["ref"]))
        elif sent.flow == CANCELLED and fields.get("receipt") == "accepted":
            self._cancel({"uid": fields["uid"]})  # a durable request is not found by its `ref`
        else:
            sent.entries.append(read_entry(sent.key, fields))


def read_entry(key: str, fields: dict[str, Any]) -> Entry:
    """What an entry of a `ret` list says about the request with this key."""
    if fields["err"]:
        return Entry(ERROR, fields["err"]["code"])
    if "receipt" in fields:
        return Entry(fields["receipt"], duplicate=fields.get("duplicate", False))
    if fields.get("more"):
        run, _, data = base64.b64decode(fields["dat"]).partition(b" ")
        return Entry(PART, fields["part"], data == part_of(key, fields["part"]), run=run.decode(errors="replace"))
    return Entry(RESPONSE, intact=not fields["dat"] if "part" in fields else key_of(fields["dat"]) == key)

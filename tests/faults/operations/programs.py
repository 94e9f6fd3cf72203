"""The programs of a site. They record what they see outside Redis."""

import asyncio
import base64
import json
from collections import deque
from collections.abc import Callable
from itertools import count
from typing import Any

from tests.faults.checker import Violation
from tests.faults.failover_programs import ConfirmedRedis
from tests.faults.network import SITES
from tests.faults.operations.checker import DURABLE_REQUEST, ONE_WAY, REQUEST, History, Message, Seen
from tests.faults.programs_side import FULL, LEASED, PLAIN, RETURNS, exchange, response_to

AUDIT = "faults.audit"
"""The command of the service that gets stopped."""

EXPIRES_S = 100
"""Of a plain request."""

STEP_S = 0.2
PUSH_BYTES, POPS = 50_000, 200
"""The most that one step pushes, beyond its first message, and pops from one list."""


class Record:
    """Writes the history.

    Attributes:
        action: the name of the current one.
        may_fail: the kinds of messages to which it gives a cause to fail.
        open: the messages without an outcome, by key.
    """

    def __init__(self, now: Callable[[], float]) -> None:
        self.history, self.now = History(), now
        self.action = "start"
        self.may_fail: tuple[str, ...] = ()
        self.open: dict[str, Message] = {}

    def add(self, key: str, kind: str, sender: str, **more: Any) -> Message:
        message = Message(key, kind, sender, self.action, **more)
        message.may_fail |= kind in self.may_fail
        self.history.messages[key] = self.open[key] = message
        return message

    def find(self, key: str) -> Message | None:
        """A message of the SDK's sender is known only from its first observation."""
        if key not in self.history.messages and "-sdk-" in key:
            self.add(key, ONE_WAY, key.partition(":")[0])
            del self.open[key]
        return self.history.messages.get(key)

    def accept(self, message: Message) -> None:
        message.accepted_s = self.now()
        if message.outcome is None:
            self.open[message.key] = message

    def see(self, what: str, key: str, absent_s: float, error: str = "") -> None:
        """Add an observation to the message's list `what`."""
        if (message := self.find(key)) is None:
            self.incident(f"damaged or unknown message among the {what.replace('_', ' ')}", key[:60])
            return
        getattr(message, what).append(Seen(self.now(), absent_s, error))
        if what == "deliveries":
            self.history.arrivals.append(key)
        if message.outcome is not None:
            self.open.pop(key, None)

    def incident(self, rule: str, detail: str) -> None:
        self.history.incidents.append(Violation(rule, self.action, detail, round(self.now(), 1)))

    def read_sdk_program(self, line: bytes) -> None:
        event, key = line.decode().split()
        if event == "handled":
            self.see("deliveries", key, self.now() - 1)
        elif message := self.find(key):
            self.accept(message)


def key_in(dat: str | None) -> str:
    """The key at the start of a payload. The rest is padding."""
    return base64.b64decode(dat or "").decode(errors="replace").rstrip()


class Programs:
    """Sends to the other site, and serves it, with a Redis client of its own.

    Attributes:
        commands: those whose services run.
        is_full: whether Redis rejected the latest push for lack of memory.
    """

    def __init__(self, site: str, redis: ConfirmedRedis, record: Record) -> None:
        self.commands = {PLAIN, AUDIT}
        self.is_full = False
        self._site, self._redis, self._record = site, redis, record
        self._numbers = count()
        self._requests: deque[tuple[Message, str]] = deque()
        self._responses: list[str] = []
        self._read_s = 0.0

    @property
    def unsent(self) -> int:
        return len(self._requests)

    def send(self, kind: str, command: str = PLAIN, *, size_bytes: int = 0, keep_s: int = 3600, **more: Any) -> Message:
        """Queue a message for the next steps. `more` has attributes of `Message`."""
        key = f"{self._site}:{next(self._numbers)}"
        message = self._record.add(key, kind, self._site, command=command, leased=command == LEASED, **more)
        dat = base64.b64encode(key.ljust(size_bytes).encode()).decode()
        fields = {"ver": 1, "ref": key, "cmd": command, "dat": dat, "dst": [3 - SITES[self._site]], "now": 0}
        fields |= {
            REQUEST: {"ret": RETURNS, "exp": EXPIRES_S},
            DURABLE_REQUEST: {"ret": RETURNS, "exp": 1800, "keep": keep_s},
            ONE_WAY: {"exp": 0, "keep": keep_s},
        }[kind]
        if message.ordering_key:
            fields["ordering_key"] = message.ordering_key
        self._requests.append((message, json.dumps(fields)))
        return message

    def send_each_kind(self) -> list[Message]:
        durable = [self.send(kind, ordering_key=key) for kind in (DURABLE_REQUEST, ONE_WAY) for key in ("", "steady")]
        return [self.send(REQUEST), self.send(REQUEST, LEASED), *durable]

    async def run(self) -> None:
        """Push and pop until cancelled."""
        for step in count():
            await self._step(step)
            await asyncio.sleep(0 if self._requests and not self.is_full else STEP_S)

    async def _step(self, step: int) -> None:
        began_s, requests, size_bytes = self._record.now(), [], 0
        for _, text in self._requests:
            requests.append(("msgbus.system.local", text))
            if (size_bytes := size_bytes + len(text)) > PUSH_BYTES:
                break
        responses = [("msgbus.system.reply", text) for text in self._responses[:POPS]]
        pops = dict.fromkeys((RETURNS, *(f"msgbus.{command}" for command in self.commands)), POPS)
        entries = await exchange(self._redis, "faults-operations", step, responses + requests, pops)
        self.is_full = (FULL, {}) in entries[:1]
        if not self.is_full:
            del self._responses[: len(responses)]
            for _ in requests:
                self._record.accept(self._requests.popleft()[0])
        for name, fields in entries[self.is_full :]:
            (self._read_response if name == RETURNS else self._serve)(fields)
        if len(entries) < POPS:
            self._read_s = began_s

    def _serve(self, request: dict[str, Any]) -> None:
        key = key_in(request["dat"])
        self._record.see("deliveries", key, self._read_s)
        self._responses.append(json.dumps(response_to(request | {"dat": base64.b64encode(key.encode()).decode()})))

    def _read_response(self, response: dict[str, Any]) -> None:
        key, error = str(response["ref"]), response["err"]
        if not error and key_in(response["dat"]) != key:
            self._record.incident("wrong response", key)
        self._record.see("responses", key, self._read_s, f"{error['code']} {error['message'][:90]}" if error else "")

"""A lease with an epoch, and fenced values, in a JetStream stream. It serves standby bridges that have no Redis.

The stream keeps one message per subject. A contender writes the subject `epoch`, on condition that `holder` is still as
it has been for a whole lease period. The sequence of that message is its epoch. Every later write, including each
renewal of `holder`, is conditional on `epoch` still having that sequence, so the server rejects a former holder.

No clocks are compared. The holder counts its period from sending a renewal, and a contender from first seeing it.
"""

import asyncio
import base64
import hashlib
import json
import secrets
import time
from collections.abc import Awaitable, Callable, Collection
from contextlib import suppress
from typing import Any
from urllib.parse import quote, unquote

from rmb_peer.bridges.core.headers import value_of
from rmb_peer.bridges.nats.connection import NO_MESSAGE, NO_STREAM, JetStreamRefused, NatsConnection, NatsUnavailable
from rmb_peer.bridges.nats.members import MemberList
from rmb_peer.bridges.nats.stamps import message_at
from rmb_peer.protocol.errors import OtherError
from rmb_peer.store.lease import LEASE_S, BaseLease
from rmb_peer.store.lease_members import Member
from rmb_peer.transport.nats_client import Denial

STREAM = "RMB_BRIDGE"
SUBJECTS = "$RMB.bridge"
"""The stream's name, and the prefix of its subjects."""

MEMBERS_S = 1.0
"""Seconds between two updates of a process's entry in the subject `members`."""

_EARLIER = "earlier leases"
_NAME = "Rmb-Name"
_WRONG_SEQUENCE = 10071
_NOT_CLUSTERED = 10074
_NO_PEERS = 10005
_NEEDS_MAX_BYTES = 10113
_FALLBACKS: dict[int, dict[str, object]] = {
    _NOT_CLUSTERED: {"num_replicas": 1},
    _NO_PEERS: {"num_replicas": 1},
    _NEEDS_MAX_BYTES: {"max_bytes": 16 * 1024 * 1024, "discard": "new"},  # never drop a position to make room
}
_FULL = (10002, 10023)  # the account, the server
_WHEN_FULL = " (if it stays full, raise the limit, or replace the standbys with one bridge without --standby)"
_ERRORS = (NatsUnavailable, JetStreamRefused)


class NatsLease(BaseLease):
    """The lease of one bridge identity, and the values that only its holder can change.

    Attributes:
        connection: the connection to NATS.
        epoch: the sequence of this process's latest takeover.
        members: the competing processes, while `list_members` runs.
        successor: the `id` of the member for which the next `release` reserves the lease, for one lease duration.
        trouble: why the latest attempt to acquire or renew the lease got no result; `None` if it got one.
    """

    def __init__(self, connection: NatsConnection, name: str, lease_s: float = LEASE_S) -> None:
        """Create the lease `name`, which is one subject token, without acquiring it."""
        super().__init__(name, lease_s=lease_s, now_s=time.monotonic)
        self.connection = connection
        self._prefix = f"{SUBJECTS}.{name}"
        self._writing = asyncio.Lock()  # a cluster rejects concurrent writes that have the same condition
        self._saving = asyncio.Lock()  # so that a renewal waits for one value at most
        self._earlier: dict[str, int] = {}  # of each inherited lease, the sequence up to which its values count
        self._seen = 0
        self._expires_s = 0.0
        self._full_until_s = 0.0
        self._in_term = False
        self._id = secrets.token_hex(8)
        self.successor = ""
        self.epoch = 0
        self.members: list[Member] = []
        self.trouble: str | None = None

    @property
    def lacks_room(self) -> bool:
        """Whether NATS has recently had no room for a write of this process, other than to the list of members."""
        return self._now_s() < self._full_until_s

    def note_room(self) -> None:
        """Note that a term has begun, which outdates the earlier lack of room."""
        self._full_until_s = 0.0

    async def list_members(self, report: Callable[[], dict[str, Any]]) -> None:
        """Keep `members` and this process's entry in the shared list up to date, until cancelled.

        `report` returns further details of this process for that list.
        """
        listed = MemberList(self._id)
        while True:
            try:
                sequence, stored = await self._read("members")
                updated = listed.update(stored, self._now_s(), self.held, report())
                await self._publish("members", updated, "members", sequence)
            except _ERRORS as error:  # if NATS is unavailable, `trouble` says why
                if isinstance(error, JetStreamRefused) and error.code == _WRONG_SEQUENCE:
                    continue  # another process wrote first
            self.members = listed.members(self._now_s())
            await asyncio.sleep(MEMBERS_S)

    async def watch(self) -> bool:
        """Return whether this process could acquire the lease now; false if NATS is unavailable."""
        return bool(await self._attempt(self._noting_trouble(self._is_free())))

    async def _claim(self) -> bool:
        return await self._noting_trouble(self._hold())

    async def _hold(self) -> bool:
        if not self._in_term:
            if not await self._is_free():
                return False
            self.epoch = await self._publish("epoch", b"", "holder", self._seen)
        await self._write("holder", b"held")
        self._in_term = True
        return True

    async def _noting_trouble(self, step: Awaitable[bool]) -> bool:
        try:
            result = await step
        except asyncio.CancelledError:
            self.trouble = "NATS does not respond"
            raise
        except _ERRORS as error:
            if isinstance(error, JetStreamRefused) and error.code == _WRONG_SEQUENCE:
                self.trouble = None
                return False
            is_full = isinstance(error, JetStreamRefused) and error.code in _FULL
            self.trouble = f"NATS: {error}{_WHEN_FULL if is_full else ''}"
            raise ConnectionError(self.trouble) from None
        self.trouble = None
        return result

    async def _give_up(self) -> None:
        was_held, self._in_term = self._in_term, False
        successor, self.successor = self.successor, ""
        if was_held:
            with suppress(*_ERRORS):  # it expires
                await self._write("holder", successor.encode())

    async def check_readable(self) -> None:
        """Raise `NatsDenied` if the NATS user may not read the values."""
        await self._read("holder")

    async def inherit(self, names: Collection[str]) -> None:
        """Make `load` also find what was saved so far under the leases `names`, and what those have inherited.

        Call this at the start of each term. Later holders inherit the same. Raise `OtherError` if NATS is unavailable.
        """
        added = {f"{SUBJECTS}.{name}": self.epoch for name in names}
        self._earlier = added
        self._earlier = json.loads(await self.load(_EARLIER) or "{}") | added
        if added:
            await self.save(_EARLIER, json.dumps(self._earlier))

    async def load(self, name: str) -> str | None:
        """Return the value last saved under `name`, or `None`.

        Raises:
            OtherError: NATS is unavailable.
        """
        try:
            sequence, data = await self._read(_token(name))
            for prefix, until in self._earlier.items():
                inherited = await self._read(_token(name), prefix)
                if sequence < inherited[0] < until:
                    sequence, data = inherited
        except _ERRORS as error:
            raise OtherError(f"cannot read the stream {STREAM}: {error}") from None
        return data.decode() if sequence else None

    async def load_all(self) -> dict[str, str]:
        """Return all values by name. Raise `OtherError` if NATS is unavailable."""
        names = set[str]()
        try:
            async with self._saving:  # a value that is saved again moves to the end
                for prefix in (self._prefix, *self._earlier):
                    after = 0
                    while message := await message_at(self.connection, STREAM, f"{prefix}.value.*", after=after):
                        names.add(unquote(value_of(message.headers, _NAME.encode()) or b""))
                        after = message.sequence
        except _ERRORS as error:
            raise OtherError(f"cannot read the stream {STREAM}: {error}") from None
        return {name: text for name in names if (text := await self.load(name)) is not None}

    async def save(self, name: str, text: str) -> None:
        """Save `text` under `name`.

        Raises:
            OtherError: NATS is unavailable, or another process has taken over.
        """
        try:
            async with self._saving:
                await self._write(_token(name), text.encode(), name)
        except _ERRORS as error:
            raise OtherError(f"cannot write to the stream {STREAM}: {error}") from None

    async def _is_free(self) -> bool:
        """Return whether the lease is released or has expired."""
        try:
            sequence, holder = await self._read("holder")
        except JetStreamRefused as error:
            if error.code != NO_STREAM:
                raise
            await self._create_stream()
            sequence, holder = await self._read("holder")
        if sequence != self._seen:  # if the stream was lost, its holder may not have noticed yet
            is_released = sequence and holder in (b"", self._id.encode())
            self._seen = sequence
            self._expires_s = self._now_s() + (0 if is_released else self._lease_s)
        return self._now_s() >= self._expires_s

    async def _create_stream(self, **options: object) -> None:
        """Create the stream with three replicas and no size limit, as far as server and account allow that."""
        config = {"name": STREAM, "subjects": [f"{SUBJECTS}.>"], "max_msgs_per_subject": 1, "storage": "file"}
        try:
            await self.connection.api(f"STREAM.CREATE.{STREAM}", config | {"num_replicas": 3} | options)
        except JetStreamRefused as error:
            fallback = _FALLBACKS.get(error.code, {})
            if fallback.keys() <= options.keys():
                raise
            await self._create_stream(**options, **fallback)

    async def _read(self, token: str, prefix: str = "") -> tuple[int, bytes]:
        subject = f"{prefix or self._prefix}.{token}"
        try:
            found = await self.connection.api(f"STREAM.MSG.GET.{STREAM}", {"last_by_subj": subject})
        except JetStreamRefused as error:
            if error.code == NO_MESSAGE:
                return 0, b""
            raise
        return found["message"]["seq"], base64.b64decode(found["message"].get("data", ""))

    async def _write(self, token: str, data: bytes, name: str = "") -> None:
        """Write on condition that no other process has taken over."""
        epoch = self.epoch
        async with self._writing:
            await self._publish(token, data, "epoch", epoch, name)

    async def _publish(self, token: str, data: bytes, checked: str, expected: int, name: str = "") -> int:
        """Publish on condition that the subject `checked` has the sequence `expected`; return the new sequence."""
        subject = f"{self._prefix}.{token}"
        headers = {
            "Nats-Expected-Last-Subject-Sequence": str(expected),
            "Nats-Expected-Last-Subject-Sequence-Subject": f"{self._prefix}.{checked}",
            **({_NAME: quote(name)} if name else {}),
        }

        async def request(client: Any) -> Any:
            version = client.connected_server_version
            if (version.major, version.minor) < (2, 11):
                raise NatsUnavailable("a lease needs NATS 2.11 or later: upgrade the server, or set `redis`")
            return await client.request(subject, data, timeout=self._lease_s / 2, headers=headers)

        try:
            reply = await self.connection.calling(request, lambda _, denial: denial == Denial(True, subject))
            ack = json.loads(reply.data)
            if error := ack.get("error"):
                if error.get("err_code") in _FULL and checked != "members":
                    self._full_until_s = self._now_s() + 2 * self._lease_s  # a failed takeover delays the next one
                raise JetStreamRefused(error.get("err_code", 0), error.get("description", "rejected"))
            return int(ack["seq"])
        except (ValueError, KeyError, AttributeError):
            raise NatsUnavailable(f"the response on {subject} is not from JetStream") from None


def _token(name: str) -> str:
    return "value." + hashlib.sha256(name.encode()).hexdigest()[:32]

"""Saves a gateway's prekeys in Redis, and publishes the newest one in the registry.

It also saves which peers support format 2. Messages do not wait for saving or publishing, because a missing key can be
requested from the peer (`negotiation`).
"""

import asyncio
import logging
import math
import time
from collections.abc import Iterator
from contextlib import suppress
from itertools import chain, islice

from redis.exceptions import NoPermissionError, RedisError

from rmb_peer.endpoint.sealing.keyring import Keyring
from rmb_peer.protocol.errors import InvalidSignature, OtherError
from rmb_peer.protocol.pb.sealed_pb2 import Prekey
from rmb_peer.protocol.sealed.prekeys import read_prekey, supersedes
from rmb_peer.protocol.twin import Twin
from rmb_peer.queues.database.rollbacks import Rollbacks
from rmb_peer.queues.keys import FORMAT_PINS, PREKEYS
from rmb_peer.registry.cached import CachedRegistry
from rmb_peer.registry.persistent_cache import Call
from rmb_peer.runtime.concurrency.tasks import TaskGroup
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.runtime.problems import Problem, Severity
from rmb_peer.store.errors import StoreCause, store_cause

LOOK_S = 5.0
"""Seconds between attempts to save new prekeys in Redis and to publish them in the registry.

Prekeys are the daily keys of format 2.
"""

WRITE_AGAIN_S = 60.0
"""Interval at which unchanged prekeys are read, and rewritten if Redis has lost them."""

PUBLISH_S_MAX = 2.0
"""Timeout for publishing the prekey at startup."""

PUBLISH_AGAIN_S = 3600.0
"""Seconds between attempts to publish the prekey in a registry that does not support prekeys.

The attempts continue because the registry may be upgraded.
"""

REJECTED_AGAIN_S = 60.0
"""Delay before the gateway publishes its prekey again, after the registry repeatedly kept another prekey instead.

Registries rate-limit writes per address, so immediate retries are avoided.
"""

WARN_DAYS = 14
"""Days before its signing key expires at which the gateway starts to warn.

This applies to the temporary keys that `rmb-peer keys rotate` creates.
"""

_RENEW = "restart with a new one from `rmb-peer keys rotate`"
_DAY_S = 24 * 3600
_RETRY_S = 1.0
_PINS_AT_ONCE = 1000
_FAILURES = (RedisError, OSError, TimeoutError)
_LOG = get_logger("gateway")


class PrekeyStore:
    """A background task that saves the prekeys of this gateway and of its peers in Redis.

    It also publishes the gateway's current prekey in the registry.
    """

    def __init__(
        self,
        keyring: Keyring,
        call: Call,
        rollbacks: Rollbacks,
        twin: Twin,
        registry: CachedRegistry,
        *,
        publishes: bool,
    ) -> None:
        """Prepare to save a keyring (the gateway's own and its peers' prekeys) in Redis; `start` loads the saved keys.

        Args:
            keyring: a keyring that is not in use yet.
            call: sends one Redis command.
            rollbacks: reports that Redis has lost the keys.
            twin: the gateway's registry record.
            registry: reports changes of that record.
            publishes: whether to publish the prekey in the registry.
        """
        self._keyring = keyring
        self._call = call
        self._twin = twin
        self._registry = registry if publishes else None
        self._written = b""
        self._write_at_s = self._publish_at_s = self._warn_at_s = 0.0
        self._dated_s = 0
        self._failing = self._rejected = False
        self._unwritten: dict[bytes, bytes] = {}
        self._changed = asyncio.Event()
        keyring.pins.listeners.append(self._note)
        registry.listeners.append(self.record_changed)
        rollbacks.listeners.append(self.write_all)

    async def start(self) -> None:
        """Load this gateway's and its peers' prekeys from Redis, retrying while Redis is unavailable.

        Then create a new prekey if one is due, save the keys, and publish the current prekey in the registry.
        """
        while not await self._read():  # noqa: ASYNC110  # no event signals that Redis is back
            await asyncio.sleep(_RETRY_S)
        self._dated_s = self._keyring.own.last_from_s
        self._keyring.renew(int(time.time()), _prekey_of(self._twin))
        self._warn_of_clock()
        await self._write()
        with suppress(TimeoutError):
            async with asyncio.timeout(PUBLISH_S_MAX):
                await self._publish()

    async def run(self) -> None:
        """Keep the stored prekeys up to date, until cancelled.

        Changed prekeys are saved in Redis. The gateway's current prekey is published in the registry.
        """
        async with TaskGroup() as tasks:
            tasks.create_task(self._keep_written())
            while True:
                await asyncio.sleep(LOOK_S)
                self._changed.set()
                await self._publish()
                self._warn_of_expiry()
                self._warn_of_clock()

    def write_all(self) -> None:
        """Schedule saving all prekeys and format pins again, after Redis has lost data."""
        self._written = b""
        self._unwritten |= self._keyring.pins.stored()
        self._changed.set()

    def _warn_of_clock(self) -> None:
        before_s, self._dated_s = self._dated_s, self._keyring.own.last_from_s
        if self._dated_s < before_s:
            text = "replaced a prekey that is dated in the future: the clock was ahead then, or is behind now"
            event(_LOG, logging.WARNING, text, ahead_s=before_s - self._dated_s)

    def record_changed(self, twin: Twin) -> None:
        """Take note of any twin's new record. A rotation shortens the life of the working key in use."""
        if twin.id == self._twin.id and twin.version > self._twin.version:
            self._twin = twin

    def problems(self) -> Iterator[Problem]:
        """Yield a problem if the working key in use has expired, or will soon."""
        if (days := self._days_left()) <= 0:
            yield Problem("working_key_expired", Severity.CRITICAL, "This gateway's working key has expired", _RENEW)
        elif days < WARN_DAYS:
            cause = f"This gateway's working key expires within {math.ceil(days)} d"
            yield Problem("working_key_expiring", Severity.WARNING, cause, _RENEW)

    def _days_left(self) -> float:
        ends = (key.until_s for key in self._twin.keys if key.key == self._keyring.own.current.signer)
        return (max(ends, default=math.inf) - time.time()) / _DAY_S

    def _warn_of_expiry(self) -> None:
        if (days := self._days_left()) < WARN_DAYS and time.monotonic() >= self._warn_at_s:
            self._warn_at_s = time.monotonic() + _DAY_S
            event(_LOG, logging.WARNING, f"our working key expires soon: {_RENEW}", days_left=int(days))

    async def _keep_written(self) -> None:
        while True:
            await self._changed.wait()
            self._changed.clear()
            await self._write()

    def _note(self, name: bytes, value: bytes) -> None:
        if self._failing and not value:
            self._unwritten.pop(name, None)  # keeps the dict bounded; the next start evicts the excess
        else:
            self._unwritten[name] = value
        self._changed.set()

    async def _read(self) -> bool:
        try:
            self._keyring.own.restore(await self._call("GET", PREKEYS) or b"")
            pins = await self._call("HGETALL", FORMAT_PINS)
        except _FAILURES as error:
            self._warn(error)
            # A retry cannot fix these.
            return isinstance(error, NoPermissionError) or store_cause(error) is StoreCause.WRONG_TYPE
        for name, value in zip(pins[::2], pins[1::2], strict=True):
            self._keyring.pins.restore(name, value)
        return True

    async def _write(self) -> None:
        try:
            stored = self._keyring.own.stored()
            if stored != self._written or time.monotonic() >= self._write_at_s:
                if stored != self._written or await self._call("MGET", PREKEYS) != [stored]:
                    await self._call("SET", PREKEYS, stored)
                self._written = stored
                self._write_at_s = time.monotonic() + WRITE_AGAIN_S
            while self._unwritten:
                await self._write_pins(list(islice(self._unwritten.items(), _PINS_AT_ONCE)))
        except _FAILURES as error:
            self._warn(error)
        else:
            self._failing = False

    async def _write_pins(self, pins: list[tuple[bytes, bytes]]) -> None:
        if changed := [pin for pin in pins if pin[1]]:
            await self._call("HSET", FORMAT_PINS, *chain.from_iterable(changed))
        if gone := [name for name, value in pins if not value]:
            await self._call("HDEL", FORMAT_PINS, *gone)
        for name, value in pins:
            if self._unwritten.get(name) == value:
                del self._unwritten[name]

    def _warn(self, error: Exception) -> None:
        if not self._failing:
            event(_LOG, logging.WARNING, "cannot read or write prekeys in Redis", reason=str(error))
        self._failing = True

    async def _publish(self) -> None:
        """Publish the gateway's current prekey in its registry record, unless the record has a newer prekey.

        Without that exception, two gateways of the same twin would overwrite each other's prekey forever.
        """
        if self._registry is None or time.monotonic() < self._publish_at_s:
            return
        own = self._keyring.own
        try:
            self._twin = await self._registry.get(self._twin.id) or self._twin
            shown = _prekey_of(self._twin)
            signed = own.signed
            if shown is not None and not supersedes(own.current, shown, int(time.time())):
                return
            record = await self._registry.put_prekey(self._twin.id, signed)
            if record is None:
                self._publish_at_s = time.monotonic() + PUBLISH_AGAIN_S
            elif record.prekey != signed and signed == own.signed:
                self._publish_at_s = time.monotonic() + (REJECTED_AGAIN_S if self._rejected else 0)
                if not self._rejected:
                    advice = "check the clocks of this machine and of the registry's host, and upgrade the host"
                    event(
                        _LOG, logging.WARNING, "the registry keeps another prekey than our current one", advice=advice
                    )
            self._rejected = record is not None and record.prekey != signed
        except OtherError as error:
            event(_LOG, logging.DEBUG, "our prekey is not in our record yet", reason=error.detail)


def _prekey_of(twin: Twin) -> Prekey | None:
    try:
        return read_prekey(twin.prekey, twin, None, int(time.time()))
    except InvalidSignature:
        return None

"""Confirmation that the replicas of a Redis server have its data, for URLs with `?replicas=N` or Sentinels.

WAIT covers only the writes of its own connection. A read, or a repeated script that finds its work done, could
therefore return data that no replica has. So a write to `MARKER` precedes each WAIT: replication keeps the order, and a
replica that has this write has all earlier ones, from any connection.
"""

import asyncio
import logging
import math
import time
from collections.abc import Awaitable, Callable, Generator, Sequence
from itertools import count
from typing import Any, TypeVar

from redis import Redis, exceptions

from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.store.address import Command
from rmb_peer.store.errors import StoreCause, demoted, store_cause
from rmb_peer.store.info import fields_of
from rmb_peer.store.promotion import Replicas
from rmb_peer.store.replica_setting import BY_SENTINELS
from rmb_peer.store.sentinel_choice import Place
from rmb_peer.store.shortages import note_confirmed, note_shortage
from rmb_peer.store.slots import own_slots, slot_of
from rmb_peer.store.url import Primary
from rmb_peer.store.watch import SentinelWatch, sentinels_of

MARKER = "rmb:confirm"
"""The key that is written before each WAIT. On a cluster it gets a hash tag that the server owns."""

MARKER_S = 86_400


CONFIRM_S = 2.0
"""Seconds after which replicas that have not confirmed count as missing."""

RESTORE_CONFIRM_S = 30.0
"""Seconds that the replicas may take to receive a restored backup."""

UNCONFIRMED = "this is done, but a failover can undo it"

Send = Callable[[Sequence[Command]], Awaitable[list[Any]]]
"""Sends commands on one connection and returns their replies, including error replies."""

_CREATE_MARKER = "redis.call('DEL', KEYS[1]) redis.call('SET', KEYS[1], '', 'EX', ARGV[1]) return 1"
"""Lua script that creates the marker while memory is full. Redis checks the limit only at a script's first write."""

_OTHER_SERVER = (exceptions.AskError, exceptions.ClusterDownError)  # MOVED is an AskError
_PAUSE_S = 0.002
_SHARD_S = 5.0  # between two reads of a shard's replicas
_BEHIND = "a replica of Redis does not confirm; start no failover until `rmb-peer doctor` or INFO shows it up to date"
_LOG = get_logger("store")

_T = TypeVar("_T")
_Steps = Generator[Sequence[Command] | float, Any, _T]
"""Yields commands, for which it receives the replies, or seconds to pause."""


class TooFewReplicas(exceptions.ConnectionError):
    """Fewer replicas than required have confirmed in time. As after a lost connection, commands may have run."""


class CannotConfirm(exceptions.NoPermissionError):
    """The server lacks WAIT, or denies this user a command that a confirmation needs."""


def required_replicas(setting: int, primary: Primary | None) -> int:
    """Return how many replicas must confirm now. With a single one, waiting would stop delivery whenever it is down."""
    if setting != BY_SENTINELS:
        return setting
    return int((watch := sentinels_of(primary)) is not None and watch.replicas().known >= 2)


class _Procedure:
    """The steps of a confirmation on one connection, for asyncio and blocking clients. `promotion` has the reasons."""

    def __init__(self, replicas: int, primary: Primary | None, place: Place | None, marker: str | None = None) -> None:
        self._setting = replicas
        self._primary = primary
        self._replicas = 0
        self._watch = sentinels_of(primary) if place else None
        self._place = place or ("", 0)
        self._marker = marker
        self._shard = Replicas()
        self._shard_due_s = math.inf if place else 0.0

    def steps(self, wait_s: float, wait_s_max: float = math.inf) -> _Steps[None]:
        """Confirm once, or raise as `Confirmation.confirm` does. No command takes longer than `wait_s_max`."""
        self._replicas = required_replicas(self._setting, self._primary)
        if not self._replicas:
            yield [("PING",)]  # like WAIT, it returns after the replies that it covers
            return
        if self._watch is not None:
            while not (yield from self._with_sentinels(self._watch, wait_s, min(wait_s, wait_s_max))):
                pass
            return
        if time.monotonic() >= self._shard_due_s:
            yield from self._read_shard()
        needed = self._shard.needed(self._replicas)
        wait_s = min(wait_s, wait_s_max)
        self._judge((yield from self._write_and_wait(needed, wait_s)), needed, wait_s)

    def _with_sentinels(self, watch: SentinelWatch, doubt_s: float, wait_s: float) -> _Steps[bool]:
        """Return false if a replica has come online meanwhile, which must be waited for too."""
        seen = watch.replicas()
        pace = watch.pace(self._place)
        needed = seen.needed(self._replicas)
        wanted, first_s = pace.plan(seen.online, time.monotonic())
        first_s = min(first_s, wait_s / 2) if wanted > needed else wait_s
        confirmed = yield from self._write_and_wait(max(wanted, needed), first_s)
        if confirmed < needed < wanted:
            confirmed = yield from self._write_and_wait(needed, wait_s - first_s)
        self._judge(confirmed, needed, wait_s)
        since_s = time.monotonic()
        is_left_behind = pace.note(seen.online, wanted, confirmed, since_s)
        if confirmed >= seen.known > 0:
            return True
        missed_s = pace.since_s if confirmed < seen.online else -math.inf
        while (doubt := watch.doubt(self._place, since_s, missed_s)) is not None:
            if time.monotonic() - since_s > doubt_s:
                raise TooFewReplicas(
                    f"only {confirmed} of {seen.known} replicas confirmed, and {doubt}: check the Sentinels"
                )
            yield _PAUSE_S
        if is_left_behind:
            event(_LOG, logging.WARNING, _BEHIND, confirmed=confirmed, replicas=seen.online)
        now = watch.replicas()
        return now.online <= max(seen.online, confirmed) and now.needed(self._replicas) <= confirmed

    def _read_shard(self) -> _Steps[None]:
        """On a cluster, learn which replicas can be promoted."""
        (hello,) = yield [("HELLO",)]
        if isinstance(hello, exceptions.RedisError) or fields_of(hello).get(b"mode") != b"cluster":
            self._shard_due_s = math.inf
            return
        (nodes,) = yield [("CLUSTER", "NODES")]
        self._shard = Replicas.of_shard(nodes) if isinstance(nodes, bytes) else Replicas()
        self._shard_due_s = time.monotonic() + _SHARD_S

    def _write_and_wait(self, replicas: int, wait_s: float) -> _Steps[int]:
        """Return how many replicas have confirmed a new write."""
        for _ in range(2):
            self._marker = self._marker or (yield from _find_marker())
            marker = self._marker or MARKER
            *_, written, confirmed = yield _commands(marker, replicas, wait_s)
            if written == 0:
                written, confirmed = yield _commands(marker, replicas, wait_s, is_missing=True)
            # A server that imports its first slot accepts no key. WAIT still covers this connection's own writes.
            written = self._marker and written
            if not isinstance(written, _OTHER_SERVER):
                break
            self._marker = None  # its slot has moved
        _check(written)
        _check(confirmed)
        return int(confirmed)

    def _judge(self, confirmed: int, needed: int, wait_s: float) -> None:
        if confirmed >= needed:
            return
        self._shard_due_s = 0.0 if self._shard.known else self._shard_due_s
        text = f"only {confirmed} of {needed} required replicas confirmed within {wait_s:g} s"
        advice = "start or reconnect the replicas (see INFO replication)"
        if needed > self._replicas:
            raise TooFewReplicas(f"{text}, and {needed - 1} cannot be promoted: {advice}")
        raise TooFewReplicas(f"{text}: {advice}, or lower --redis-replicas")


class Confirmation:
    """Confirms, on one connection, that enough replicas have everything that the server has executed so far."""

    def __init__(
        self,
        replicas: int,
        send: Send,
        server: str,
        answer_s_max: float = math.inf,
        *,
        primary: Primary | None = None,
        place: Place | None = None,
    ) -> None:
        """`server` is for the log. WAIT ends before the connection's timeout, `answer_s_max`, which gives no reason.

        `place` is the connection's server, if the Sentinels of `primary` have named it.
        """
        self._wait_s_max = 0.8 * answer_s_max
        self._server = server
        self._send = send
        self._procedure = _Procedure(replicas, primary, place)

    async def confirm(self) -> None:
        """Return when the replicas have confirmed.

        Raises:
            TooFewReplicas, CannotConfirm: see there.
            exceptions.RedisError: the connection failed, or the server rejects writes or is no longer the primary.
        """
        steps = self._procedure.steps(CONFIRM_S, self._wait_s_max)
        replies = None
        try:
            while True:
                step = steps.send(replies)
                replies = await (asyncio.sleep(step) if isinstance(step, float) else self._send(step))
        except StopIteration:
            note_confirmed(self._server)
        except TooFewReplicas as error:
            note_shortage(self._server, str(error))
            raise


def replica_problem(redis: Redis, replicas: int, *, marker: str = MARKER, is_restore: bool = False) -> str | None:
    """Confirm once through a blocking client; return why that fails, or `None`."""

    def send(commands: Sequence[Command]) -> Any:
        pipeline: Any = redis.pipeline(transaction=False)
        for command in commands:
            pipeline.execute_command(*command)
        return pipeline.execute(raise_on_error=False)

    primary = getattr(redis.connection_pool.connection_class, "primary", None)
    place = None if (watch := sentinels_of(primary)) is None else watch.resolve_blocking()
    steps = _Procedure(replicas, primary, place, marker).steps(RESTORE_CONFIRM_S if is_restore else CONFIRM_S)
    replies = None
    try:
        while True:
            if isinstance(step := steps.send(replies), float):
                time.sleep(step)
            else:
                replies = send(step)
    except StopIteration:
        return None
    except (TooFewReplicas, CannotConfirm) as error:
        return str(error)


def in_doubt(error: exceptions.RedisError) -> exceptions.RedisError:
    """Return the error for a command that has run but is unconfirmed. An error reply would mean "no effect"."""
    kind = exceptions.ConnectionError if isinstance(error, exceptions.ResponseError) else type(error)
    return kind(*error.args)


def own_marker(nodes: bytes) -> str | None:
    """Return a marker key for the server that gave this reply to CLUSTER NODES; `None` if it has no settled slot."""
    owned, moving = own_slots(nodes)
    slots = owned - moving
    keys = (f"{MARKER}:{{{tag}}}" for tag in count())
    return next(key for key in keys if slot_of(key) in slots) if slots else None


def setup_warnings(connected: int, required: int, primary: Primary | None) -> list[str]:
    """Return why a failover can lose confirmed writes, each as "observation: advice". Call it after a confirmation."""
    required = required_replicas(required, primary)
    if not required or (watch := sentinels_of(primary)) is None:
        return list(filter(None, [replica_warning(connected, required)]))
    return list(watch.replicas().warnings(connected, required, watch.unlisted()))


def replica_warning(connected: int, required: int) -> str | None:
    """Return a warning if a server has replicas that are not waited for, otherwise `None`."""
    if connected <= required:
        return None
    waited = f"only {required} must confirm" if required else "none must confirm"
    return (
        f"has {connected} replica{'s' * (connected > 1)} and {waited}, so a failover can lose or duplicate "
        f"acknowledged messages: set --redis-replicas to {connected}, or see docs/operations/high-availability.md"
    )


def shard_warning(connected: int, required: int) -> str | None:
    """Return `replica_warning` for a shard. Half of its replicas suffice: the one with the most data is promoted."""
    return replica_warning(connected, required) if connected > 2 * required else None


def _commands(marker: str, replicas: int, wait_s: float, *, is_missing: bool = False) -> list[Command]:
    """Return a write to the marker, and WAIT. `is_missing` means that EXPIRE found no marker, and so wrote nothing."""
    wait = ("WAIT", replicas, math.ceil(wait_s * 1000))
    if is_missing:
        return [("EVAL", _CREATE_MARKER, 1, marker, MARKER_S), wait]
    # EXPIRE is the write that is replicated. Unlike SET it works while memory is full, when queues must drain.
    return [("SET", marker, "", "NX"), ("EXPIRE", marker, MARKER_S), wait]


def _find_marker() -> _Steps[str | None]:
    (found,) = yield [("EXISTS", MARKER)]
    if not isinstance(found, _OTHER_SERVER):
        return MARKER
    (nodes,) = yield [("CLUSTER", "NODES")]
    _check(nodes)
    return own_marker(nodes)


def _check(reply: Any) -> None:
    if not isinstance(reply, exceptions.RedisError):
        return
    if isinstance(reply, exceptions.NoPermissionError) or store_cause(reply) is StoreCause.UNKNOWN_COMMAND:
        raise CannotConfirm(
            f"--redis-replicas needs the command WAIT and the keys {MARKER}*: allow them, or set it to 0 "
            f"({str(reply).partition(', with args')[0]})"
        )
    if store_cause(reply) is StoreCause.NO_REPLICAS:
        raise TooFewReplicas("fewer replicas are online than min-replicas-to-write: start or reconnect the replicas")
    raise reply if isinstance(reply, demoted()) else in_doubt(reply)

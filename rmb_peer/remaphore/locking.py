"""`remaphore lock`: a distributed lock, implemented as a key with a TTL in a JetStream bucket.

The holder renews the key while its command runs; the server expires the key of a dead holder. If a renewal is not
confirmed in time, the command is stopped before the key can expire (core/lease.py). The revision at which the key was
created is the fencing token: every later holder has a larger one.
"""

import asyncio
import json
import os
import secrets
import shutil
import signal
import socket
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any

import nats.errors
import nats.js.errors
from nats.js.api import Header, KeyValueConfig
from nats.js.kv import KeyValue

from rmb_peer.remaphore.core import durations, subjects
from rmb_peer.remaphore.core.lease import Lease
from rmb_peer.remaphore.core.settings import Settings
from rmb_peer.remaphore.core.text import to_text
from rmb_peer.remaphore.diagnostics import StderrWriter
from rmb_peer.remaphore.durable import (
    ELECTION_S,
    JETSTREAM_S,
    REPLICAS,
    WATCHER_IDLE_S,
    ask,
    knows_message_ttl,
    may_lack_quorum,
    open_bucket,
)
from rmb_peer.remaphore.links import Connection, Denied, Dialer, LinkError, Lost, Unanswered
from rmb_peer.remaphore.options import DEFAULT_GRACE_NS
from rmb_peer.remaphore.supervised import Supervised
from rmb_peer.remaphore.timeouts import RunDeadlines

BUCKET_BYTES_MAX = 64 * 1024 * 1024
"""Size limit of the JetStream key-value bucket that stores the locks; enough for an estimated 200,000 locks."""
HOLDER_BYTES_MAX = 4096
"""Maximum number of bytes parsed from the value of a lock's key, a JSON object that describes the holder."""
ASK_AGAIN_S = 1.0
"""Interval between attempts to acquire a lock that another process holds.

A release is noticed at once, but the expiry of the holder's lease only by this polling.
"""
RELEASE_S = 2.0
"""Seconds allowed for releasing a lock in NATS; after that, the lock is left to expire by itself."""
FAILOVER_LEASE_S = 60
"""A lease that leaves a NATS cluster time to replace a crashed or frozen server."""
_WRONG_LAST_SEQUENCE = (10071, 10164)  # the server's error codes for a failed compare-and-set
_NOT_RENEWED = "no renewal was confirmed in time"

EXIT_NOT_ACQUIRED = 1
EXIT_NOT_FOUND = 127
"""The shell's code for a command that does not exist."""


class Taken(Exception):
    """The lock's lease could not be renewed, because this process no longer holds the lock."""


class _Busy(Exception):
    """Another process holds the lock, and this one is not to wait."""


@dataclass(frozen=True, slots=True)
class LockOptions:
    """The options of `remaphore lock`, which runs a program while holding a named lock.

    `lease_s` is how long the lock stays held without renewal. `timeout_ns` is how long to wait for the lock.
    Without `waits`, it limits only the time to find out whether the lock is free.
    `grace_s` is how long the children of an interrupted program may outlive it.
    """

    settings: Settings
    name: str
    lease_s: int
    timeout_ns: int
    command: Sequence[str]
    waits: bool = field(default=True, kw_only=True)
    grace_s: float = field(default=DEFAULT_GRACE_NS / durations.NS_PER_S, kw_only=True)


class Lock:
    """A client that acquires, renews and releases one distributed lock, reconnecting as needed."""

    def __init__(self, what: LockOptions, dialer: Dialer, notes: StderrWriter) -> None:
        self._what = what
        self._dialer = dialer
        self._notes = notes
        self._key = subjects.lock_key(what.name)
        self._holder_id = secrets.token_hex(16)
        self._connection: Connection | None = None
        self._bucket: KeyValue | None = None
        self._holder_reported = False
        self._may_be_replicated = False
        self.failure: LinkError | None = None
        """The error that `acquire` is retrying."""
        self.revision = 0

    # --- the bucket --------------------------------------------------------------------------------------------------

    async def _open(self) -> tuple[Connection, KeyValue]:
        if self._connection is not None and not self._connection.lost.done() and self._bucket is not None:
            return self._connection, self._bucket
        await self.close()
        self._may_be_replicated = False  # no election cures a rejected login
        connection = self._connection = await self._dialer.dial()
        self._may_be_replicated = connection.is_clustered or len(subjects.server_urls(self._what.settings.servers)) > 1
        name = subjects.bucket(self._what.settings.subject, subjects.LOCKS)
        made_with = KeyValueConfig(bucket=name, history=1, max_bytes=BUCKET_BYTES_MAX, replicas=REPLICAS)
        bucket = await open_bucket(connection, made_with, needs_message_ttl=True)
        self._may_be_replicated = (bucket.config.num_replicas or 1) > 1
        if not bucket.config.allow_msg_ttl:
            if not knows_message_ttl(connection):
                raise LinkError("lock needs a NATS server from 2.11 on, because keys must be able to expire one by one")
            raise LinkError(
                f"the bucket {bucket.name} was made by a NATS server before 2.11 and cannot be changed "
                f"({bucket.why_not_changed}): delete it, and lock makes a new one"
            )
        self._bucket = bucket.store
        return connection, bucket.store

    async def close(self) -> None:
        """Close the NATS connection, if there is one. This does not release the lock."""
        connection, self._connection, self._bucket = self._connection, None, None
        if connection is not None:
            await connection.close()

    def _value(self) -> bytes:
        holder = {
            "mark": self._holder_id,
            "name": to_text(self._what.settings.destination),
            "host": socket.gethostname(),
        }
        return json.dumps(holder | {"pid": os.getpid(), "lease_s": self._what.lease_s}).encode()

    async def _holder(self, connection: Connection, bucket: KeyValue) -> tuple[bool, int, str]:
        """Read the lock's key from the JetStream bucket, to find out who holds the lock.

        Return whether this process holds it, the key's JetStream revision number, and a description of the holder
        (name, host and process id). A missing key gives `(False, 0, "")`.
        """
        try:
            entry = await ask(connection, bucket.get(self._key))
        except nats.js.errors.KeyNotFoundError:
            return False, 0, ""
        try:
            holder = json.loads((entry.value or b"")[:HOLDER_BYTES_MAX])
            shown = f"{holder['name']} on {holder['host']}, process {holder['pid']}"
            return holder["mark"] == self._holder_id, entry.revision or 0, " ".join(shown[:200].split())
        except (ValueError, KeyError, TypeError):
            return False, 0, "an unknown holder (its entry cannot be read)"

    # --- acquiring ---------------------------------------------------------------------------------------------------

    @property
    def is_busy(self) -> bool:
        """Whether NATS has named another holder, and is still connected."""
        return self._holder_reported and self._connection is not None and not self._connection.lost.done()

    async def acquire(self) -> Lease:
        """Wait until the lock is acquired, and return its lease. The caller must set a timeout.

        Raises:
            LinkError: a fatal NATS or JetStream error.
        """
        loop = asyncio.get_running_loop()
        give_up_s = 0.0
        opened = None
        while True:
            try:
                opened = await self._open()
                return await self._acquire_here(*opened)
            except Lost as error:
                self._notes.log(f"Connection lost: {error}")
            except LinkError as error:
                awaits_quorum = self._awaits_quorum(error)
                if self.failure is None or awaits_quorum:
                    give_up_s = loop.time() + ELECTION_S
                may_be_electing = self._may_be_replicated and loop.time() <= give_up_s
                is_paused = isinstance(error, Unanswered) and self._what.waits and opened is not None
                if isinstance(error, Denied) or not (may_be_electing or is_paused or awaits_quorum):
                    raise
                self.failure = error
                self._notes.log(f"lock {self._what.name} could not be requested: {error}")
                await self.close()
                await asyncio.sleep(ASK_AGAIN_S)

    def _awaits_quorum(self, error: LinkError) -> bool:
        """Return whether to retry after `error` until the timeout `-t`."""
        return self._what.timeout_ns > 0 and self._connection is not None and may_lack_quorum(self._connection, error)

    async def _acquire_here(self, connection: Connection, bucket: KeyValue) -> Lease:
        loop = asyncio.get_running_loop()
        watcher = None
        while True:
            sent_s = loop.time()
            if await self._create(connection, bucket):
                return Lease(self._what.lease_s, sent_s)
            if watcher is None:
                watcher = await ask(connection, bucket.watch(self._key, inactive_threshold=WATCHER_IDLE_S))
            self.failure = None
            with suppress(TimeoutError):
                async with asyncio.timeout(ASK_AGAIN_S):
                    await self._until_free(connection, watcher)

    async def _until_free(self, connection: Connection, watcher: KeyValue.KeyWatcher) -> None:
        while True:
            entry = await connection.or_lost(anext(watcher))
            if entry is not None and entry.operation is not None:
                return

    async def _create(self, connection: Connection, bucket: KeyValue) -> bool:
        try:
            self.revision = await ask(
                connection, bucket.create(self._key, self._value(), msg_ttl=float(self._what.lease_s))
            )
            return True
        except nats.js.errors.KeyNotFoundError:
            return False  # the key expired during the call: retry
        except nats.js.errors.KeyWrongLastSequenceError:
            ours, revision, holder = await self._holder(connection, bucket)
        if ours:  # an unconfirmed earlier attempt succeeded: renew, so that the lease's age is known
            self.revision = revision
            with suppress(Taken):
                self.revision = await self._renew_once(connection, bucket)
                return True
        elif holder and not self._holder_reported:
            self._holder_reported = True
            self._notes.say(f"lock {self._what.name} is held by {holder}")
            if not self._what.waits:
                raise _Busy
        return False

    # --- renewing and releasing --------------------------------------------------------------------------------------

    async def renew(self) -> float:
        """Renew the lease, retrying until the server confirms it. The caller must set a timeout.

        Returns:
            the event loop time at which the confirmed attempt was sent.

        Raises:
            Taken: this process no longer holds the lock.
        """
        loop = asyncio.get_running_loop()
        while True:
            try:
                connection, bucket = await self._open()
                sent_s = loop.time()
                self.revision = await self._renew_once(connection, bucket)
                return sent_s
            except (Lost, LinkError) as error:
                self._notes.log(f"lock {self._what.name} could not be renewed: {error}")
                await self.close()
                await asyncio.sleep(ASK_AGAIN_S / 10)

    async def _renew_once(self, connection: Connection, bucket: KeyValue) -> int:
        stream = connection.client.jetstream(timeout=JETSTREAM_S)
        subject = f"$KV.{subjects.bucket(self._what.settings.subject, subjects.LOCKS)}.{self._key}"
        for _ in range(2):
            expected = {str(Header.EXPECTED_LAST_SUBJECT_SEQUENCE.value): str(self.revision)}
            try:
                published = stream.publish(subject, self._value(), headers=expected, msg_ttl=float(self._what.lease_s))
                return (await connection.or_lost(published)).seq
            except nats.js.errors.APIError as error:
                if error.err_code not in _WRONG_LAST_SEQUENCE:
                    raise LinkError(f"JetStream: {error.description or error}") from None
            except nats.errors.Error as error:
                raise LinkError(f"JetStream: {error}") from None
            # An unconfirmed attempt may have advanced the revision; then the key still has this holder's token.
            ours, revision, _ = await self._holder(connection, bucket)
            if not ours:
                self.revision = 0
                raise Taken
            self.revision = revision
        raise LinkError("JetStream: another write to the lock is still being replicated")

    async def release(self) -> None:
        """Release the lock, so that the next holder need not wait for it to expire. Failures are only logged."""
        if not self.revision:
            return  # not held
        try:
            async with asyncio.timeout(RELEASE_S):
                connection, bucket = await self._open()
                await ask(connection, bucket.delete(self._key, last=self.revision))
        except (TimeoutError, Lost, LinkError, nats.js.errors.KeyWrongLastSequenceError):
            self._notes.log(f"lock {self._what.name} could not be released; it expires by itself")


async def lock(what: LockOptions, dialer: Dialer, notes: StderrWriter) -> int:
    """Acquire the lock, run the command, and release the lock.

    Returns:
        the command's exit code, 128 plus the signal number if a signal ended it, 127 if the command is not found, or 1
        if the lock was not acquired in time.

    Raises:
        LinkError: NATS failed, or the lease was lost and the command has been stopped.
    """
    program = shutil.which(what.command[0])
    if program is None:
        exists = os.sep in what.command[0] and os.access(what.command[0], os.F_OK)
        notes.error(f"{what.command[0]}: {'not an executable file' if exists else 'command not found'}")
        return EXIT_NOT_FOUND
    deadlines = RunDeadlines(what.timeout_ns)
    held = Lock(what, dialer, notes)
    try:
        try:
            async with asyncio.timeout_at(deadlines.connect_s if what.waits else deadlines.publish_s):
                lease = await held.acquire()
        except _Busy:
            return EXIT_NOT_ACQUIRED
        except TimeoutError:
            if held.failure is not None:
                raise held.failure from None
            if not held.is_busy:
                text = f"no NATS server said in time whether lock {what.name} is free"
                raise LinkError(dialer.with_failure(text)) from None
            notes.say(f"lock {what.name} was not free in time")
            return EXIT_NOT_ACQUIRED
        try:
            return await _run(what, program, held, lease, notes)
        finally:
            await held.release()
    finally:
        await held.close()


async def _run(what: LockOptions, path: str, held: Lock, lease: Lease, notes: StderrWriter) -> int:
    variables = {
        "REMAPHORE_LOCK": what.name,
        "REMAPHORE_LOCK_TOKEN": str(held.revision),
        "REMAPHORE_LOCK_LEASE": durations.show(what.lease_s * durations.NS_PER_S),
    }
    program = Supervised(what.grace_s)
    try:
        async with program.running(path, what.command, os.environ | variables, lease.kill_s):
            why = await _hold(held, lease, program)
    except (OSError, ValueError) as error:
        notes.error(f"{what.command[0]}: {error}")
        return EXIT_NOT_FOUND
    if why or program.expired:
        held.revision = 0  # nothing to release
        outcome = "parts of the command may still run" if program.may_have_survivors else "the command was stopped"
        why = why or _NOT_RENEWED
        advice = f". To outlast a failing NATS server, try --lease {max(FAILOVER_LEASE_S, 2 * what.lease_s)}s"
        raise LinkError(f"lock {what.name} is lost: {why}; {outcome}{advice if why == _NOT_RENEWED else ''}")
    if program.has_killed_children:
        notes.say(f"children of the command were killed {what.grace_s:g}s after it ended: allow more with --grace")
    if program.error:
        notes.error(f"{what.command[0]}: {program.error}")
    return program.ended.result()


async def _hold(held: Lock, lease: Lease, program: Supervised) -> str:
    """Renew the lock's lease until the command exits, and then return an empty string.

    If the lease is lost first, return the reason when it is time to kill the command.
    """
    loop = asyncio.get_running_loop()
    ended = program.ended
    while True:
        await asyncio.wait({ended}, timeout=max(0.0, lease.renew_s - loop.time()))
        if ended.done():
            return ""
        renewing = asyncio.ensure_future(held.renew())
        try:
            left_s = max(0.0, lease.let_go_s - loop.time())
            both: list[asyncio.Future[Any]] = [renewing, ended]
            await asyncio.wait(both, timeout=left_s, return_when=asyncio.FIRST_COMPLETED)
            if ended.done():
                return ""
            if renewing.done():
                lease = lease.renewed(renewing.result())
                program.extend(lease.kill_s)
                continue
        except Taken:
            return "the key was taken or removed"  # another process may already hold the lock
        finally:
            renewing.cancel()
            await asyncio.wait({renewing})
        program.signal(signal.SIGTERM)
        await asyncio.wait({ended}, timeout=max(0.0, lease.kill_s - loop.time()))
        return _NOT_RENEWED

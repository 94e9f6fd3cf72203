"""Messages that are kept for receivers who come late (`--durable`), in a JetStream key-value bucket.

What is kept are the signed bytes themselves, so the store need not be trusted with anything but time: a message counts
as fresh if its own time fits the moment at which the server stored it, and as kept if that is not longer ago than the
retention.
"""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass
from typing import TypeVar

import nats.errors
import nats.js.errors
from nats.js.api import KeyValueConfig, StreamConfig
from nats.js.kv import KeyValue

from rmb_peer.remaphore.core import durations, subjects
from rmb_peer.remaphore.core.durations import NS_PER_S
from rmb_peer.remaphore.core.settings import Settings
from rmb_peer.remaphore.core.wire import Message
from rmb_peer.remaphore.links import Connection, LinkError

DEFAULT_RETENTION_NS = 24 * 3600 * NS_PER_S
"""Estimate: a night and a day."""
FOR_EVER_NS = 2**62
"""A bucket without a limit, made by somebody else."""
BUCKET_BYTES_MAX = 256 * 1024 * 1024
"""Estimate: a full bucket refuses new messages, so that nobody takes a lost one for a kept one."""
JETSTREAM_S = 5.0

_PURPOSE = "kept"
T = TypeVar("T")


async def ask(connection: Connection, call: Awaitable[T]) -> T:
    """Await a call of JetStream.

    Raises:
        LinkError: JetStream is missing, refuses, or does not answer.
        Lost: the connection has ended.
        nats.js.errors.KeyWrongLastSequenceError, KeyNotFoundError, BucketNotFoundError: for the caller to understand.
    """
    try:
        return await connection.or_lost(call)
    except (nats.js.errors.KeyWrongLastSequenceError, nats.js.errors.KeyNotFoundError):
        raise
    except nats.js.errors.BucketNotFoundError:
        raise
    except (
        nats.errors.NoRespondersError,
        nats.js.errors.ServiceUnavailableError,
        nats.js.errors.NoStreamResponseError,
    ):
        raise LinkError("JetStream is not available on this server: --durable, wait and lock need it") from None
    except nats.js.errors.APIError as error:
        raise LinkError(f"JetStream: {error.description or error}") from None
    except nats.errors.Error as error:
        raise LinkError(f"JetStream: {error}") from None


@dataclass(frozen=True, slots=True)
class Bucket:
    """A bucket as it is on the server.

    Attributes:
        store: reads and writes it.
        config: its limits.
        why_not_changed: what the server said when it refused other limits.
    """

    store: KeyValue
    config: StreamConfig
    why_not_changed: str = ""

    @property
    def name(self) -> str:
        """Its name without the prefix of its stream."""
        return (self.config.name or "").removeprefix("KV_")


async def open_bucket(
    connection: Connection, config: KeyValueConfig, *, age_s_min: float = 0, needs_message_ttl: bool = False
) -> Bucket:
    """Open a bucket, or make it.

    Args:
        connection: to a server with JetStream.
        config: what it is made with.
        age_s_min: how long it must keep messages; one that has a shorter limit is changed if the server lets us.
        needs_message_ttl: single messages must be able to expire; a bucket from before NATS 2.11 is changed, too.

    Raises:
        LinkError, Lost: as `ask`.
    """
    store = await _open_or_make(connection, config)
    has = (await ask(connection, store.status())).stream_info.config
    age_s = max(has.max_age or 0, age_s_min) if has.max_age else 0
    allow_ttl = has.allow_msg_ttl or (needs_message_ttl and knows_message_ttl(connection))
    if age_s == (has.max_age or 0) and allow_ttl == has.allow_msg_ttl:
        return Bucket(store, has)
    try:
        return Bucket(store, await _change(connection, has.evolve(max_age=age_s, allow_msg_ttl=allow_ttl)))
    except LinkError as error:
        return Bucket(store, has, str(error))


async def _change(connection: Connection, wanted: StreamConfig) -> StreamConfig:
    changing = asyncio.ensure_future(connection.client.jetstream(timeout=JETSTREAM_S).update_stream(wanted))
    try:
        await connection.flush()  # tells of a missing right at once; the request would only run out of time
        return (await ask(connection, changing)).config
    finally:
        changing.cancel()
        changing.add_done_callback(lambda ended: ended.cancelled() or ended.exception())  # nobody asks any more


def knows_message_ttl(connection: Connection) -> bool:
    """Whether the server lets single messages expire, as NATS does from 2.11 on."""
    with suppress(ValueError):
        version = connection.client.connected_server_version
        return (version.major, version.minor) >= (2, 11)
    return True


async def _open_or_make(connection: Connection, config: KeyValueConfig) -> KeyValue:
    stream = connection.client.jetstream(timeout=JETSTREAM_S)
    try:
        return await ask(connection, stream.key_value(config.bucket))
    except nats.js.errors.BucketNotFoundError:
        pass
    try:
        return await ask(connection, stream.create_key_value(config))
    except LinkError:
        try:  # perhaps somebody else has just made it, with other limits
            return await ask(connection, stream.key_value(config.bucket))
        except nats.js.errors.BucketNotFoundError:
            pass
        raise


class DurableMessages:
    """The bucket of one root subject, seen through one connection."""

    def __init__(self, connection: Connection, bucket: Bucket, wanted_ns: int) -> None:
        """Use `open`."""
        self._connection = connection
        self._bucket = bucket.store
        self._has = bucket
        self._kept_ns = int((bucket.config.max_age or 0) * NS_PER_S) or FOR_EVER_NS
        self._wanted_ns = wanted_ns

    @property
    def retention_ns(self) -> int:
        """How far a receiver looks back."""
        return min(self._wanted_ns or self._kept_ns, self._kept_ns)

    @classmethod
    async def open(
        cls, connection: Connection, settings: Settings, retention_ns: int, *, sends: bool = False
    ) -> "DurableMessages":
        """Open the bucket, or make it.

        Args:
            connection: to a server with JetStream.
            settings: for the root subject.
            retention_ns: how long a message shall be kept; how far a receiver looks back. 0 for the default, or for
                what the bucket has.
            sends: a message will be kept, so the bucket has to keep it for that long.

        Raises:
            LinkError, Lost: as `ask`.
        """
        wanted_ns = retention_ns or DEFAULT_RETENTION_NS
        config = KeyValueConfig(
            bucket=subjects.bucket(settings.subject, _PURPOSE),
            history=1,
            ttl=durations.seconds(wanted_ns if sends else max(wanted_ns, DEFAULT_RETENTION_NS)),
            max_bytes=BUCKET_BYTES_MAX,
        )
        age_s_min = durations.seconds(wanted_ns) if sends else 0
        return cls(connection, await open_bucket(connection, config, age_s_min=age_s_min), retention_ns)

    async def keep(self, on_subject: str, message: Message, encoded: bytes) -> int:
        """Store a message; a server before NATS 2.11 may keep it longer than the retention.

        When this returns the server has written it to its file, so it survives the end of the server. It survives a
        power failure when that file has been synced: after two minutes at most, unless `sync_interval` says otherwise.

        Returns:
            how long it is kept, in nanoseconds: less than the default if none was asked for and the bucket is made for
            less, and cannot be changed.

        Raises:
            LinkError: also when it cannot be kept for as long as was asked for.
            Lost: as `ask`.
        """
        wanted_ns = self._wanted_ns or DEFAULT_RETENTION_NS
        if self._wanted_ns > self._kept_ns:
            wanted, has = durations.show(wanted_ns), durations.show(self._kept_ns)
            raise LinkError(
                f"cannot keep for {wanted}: the bucket {self._has.name} was made for {has}; ask for less, or delete it "
                f"({self._has.why_not_changed})"
            )
        lasts_ns = min(wanted_ns, self._kept_ns)
        ttl_s = -(-lasts_ns // NS_PER_S) if self._has.config.allow_msg_ttl else None
        # An attempt whose confirmation was lost has stored it already: the key holds the hash of the message.
        with suppress(nats.js.errors.KeyWrongLastSequenceError):
            key = subjects.kept_key(on_subject, message, encoded)
            await ask(self._connection, self._bucket.create(key, encoded, msg_ttl=ttl_s))
        return lasts_ns

    async def claim(self, scope: bytes, encoded: bytes) -> bool:
        """Mark a message as taken by one receiver; whether nobody had done so before.

        Raises:
            LinkError, Lost: as `ask`.
        """
        try:
            await ask(self._connection, self._bucket.create(subjects.claim_key(scope, encoded), b""))
        except nats.js.errors.KeyWrongLastSequenceError:
            return False
        return True

    async def follow(
        self, on_subject: str, uuid: bytes, handle: Callable[[bytes, int], None], caught_up: asyncio.Event
    ) -> None:
        """Hand over what is kept and what will be, until cancelled or the connection ends.

        Args:
            on_subject: what the receiver listens to.
            uuid: the rendezvous value, or empty for all.
            handle: gets the bytes and when the server stored them (Unix nanoseconds); must not raise.
            caught_up: set when everything that was kept before has been handed over.

        Raises:
            LinkError, Lost: as `ask`.
        """
        watcher = await ask(self._connection, self._bucket.watch(subjects.kept_filter(on_subject, uuid)))
        while True:
            entry = await self._connection.or_lost(anext(watcher))
            if entry is None:
                caught_up.set()
            elif entry.operation is None and entry.value and entry.created is not None:
                handle(entry.value, int(entry.created.timestamp() * NS_PER_S))

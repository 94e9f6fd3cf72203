"""Durable messages (`--durable`): stored in a JetStream key-value bucket for receivers that start later.

The signed bytes are stored unchanged, so the server cannot forge a message. The server is trusted only to report the
time of storage. A message is valid if its own timestamp matches the time of storage and its retention period has not
ended.
"""

import asyncio
import base64
import json
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime
from fnmatch import fnmatchcase
from http import HTTPStatus
from typing import TypeVar

import nats.errors
import nats.js.errors
from nats.js import JetStreamContext
from nats.js.api import KeyValueConfig, StreamConfig
from nats.js.kv import KeyValue

from rmb_peer.remaphore.backlog import BACKLOG_S_MAX, IN_TRANSIT_S_MAX, BacklogContext
from rmb_peer.remaphore.core import durations, subjects
from rmb_peer.remaphore.core.durations import NS_PER_S
from rmb_peer.remaphore.core.settings import Settings
from rmb_peer.remaphore.core.wire import Message
from rmb_peer.remaphore.links import Connection, Denied, LinkError, Lost, Unanswered
from rmb_peer.runtime.nats_causes import NatsCause, nats_cause

DEFAULT_RETENTION_NS = 24 * 3600 * NS_PER_S
"""Default time for which NATS stores a `--durable` message for receivers that start later: 24 hours.

The value is an estimate.
"""
FOR_EVER_NS = 2**62
"""A practically infinite retention in nanoseconds. It is used for a JetStream bucket that has no age limit."""
BUCKET_BYTES_MAX = 256 * 1024 * 1024
"""Size limit of the JetStream key-value bucket that stores messages for receivers that start later.

The value is an estimate. A full bucket rejects new messages rather than dropping old ones.
"""
CLAIM_ROOM_FACTOR = 3
"""How many times the room for messages a full bucket may grow by for claims. Two claims can outweigh a message."""
_CLAIM_ROOM = "remaphore-claim-bytes"
"""The key in a bucket's metadata for the part of its size limit that receivers have added."""
JETSTREAM_S = 5.0
WATCHER_IDLE_S = 5.0
"""Seconds for which NATS keeps a disconnected watcher's consumer, which counts against the account's quota."""
SILENT_S = 5.0
"""Seconds after which the stored messages are pulled, if a new watcher has got none of them."""
REPLICAS = 3
"""The fewest servers of a cluster that must store a bucket so that one of them can stop."""
ELECTION_S = 30.0
"""Seconds for which a process retries a replicated bucket, whose servers may be electing a leader."""
_ELECTION_RETRY_S = 0.2
_SERVERS_MISSING = (10008, 10118)  # the server's error codes for a cluster without a leader, and an offline stream

T = TypeVar("T")


class BucketFull(Denied):
    """A bucket has reached its size limit."""

    def __init__(self) -> None:
        super().__init__("JetStream: maximum bytes exceeded: raise the limit of the bucket")


class NoQuorum(LinkError):
    """A cluster has JetStream, but too few of its servers are running."""

    def __init__(self) -> None:
        super().__init__("JetStream has no quorum: start the other NATS servers of the cluster")


def may_lack_quorum(connection: Connection, error: LinkError) -> bool:
    """Return whether the return of other servers may end `error`. A cluster without a leader often does not respond."""
    return isinstance(error, NoQuorum) or (isinstance(error, Unanswered) and connection.is_clustered)


def message_bytes_max(config: StreamConfig) -> int:
    """Return the size up to which a bucket accepts messages; 0 if it has no limit."""
    return max(0, (config.max_bytes or 0) - _claim_room(config))


def _claim_room(config: StreamConfig) -> int:
    text = (config.metadata or {}).get(_CLAIM_ROOM, "")
    return int(text) if text.isdecimal() else 0


async def ask(connection: Connection, call: Awaitable[T]) -> T:
    """Await a JetStream call, converting its errors and aborting it if the connection is lost.

    Raises:
        LinkError: JetStream is unavailable, rejects the call, or does not respond.
        Lost: the connection was lost.
        nats.js.errors.KeyWrongLastSequenceError, KeyNotFoundError, BucketNotFoundError: passed through unchanged.
    """
    try:
        return await connection.or_lost(call)
    except (
        nats.js.errors.KeyWrongLastSequenceError,
        nats.js.errors.KeyNotFoundError,
        nats.js.errors.BucketNotFoundError,
    ):
        raise
    except (
        nats.errors.NoRespondersError,
        nats.js.errors.ServiceUnavailableError,
        nats.js.errors.NoStreamResponseError,
    ) as error:
        if nats_cause(error) is NatsCause.STREAM_FULL:  # has the code of an outage
            raise BucketFull from None
        code = getattr(error, "err_code", None)
        if code in _SERVERS_MISSING or (code is None and connection.is_clustered and connection.has_jetstream):
            raise NoQuorum from None
        raise LinkError("JetStream is not available on this server: --durable, wait and lock need it") from None
    except nats.js.errors.APIError as error:
        if error.err_code in _SERVERS_MISSING:
            raise NoQuorum from None
        raise LinkError(f"JetStream: {error.description or error}") from None
    except nats.errors.Error as error:
        raise LinkError(f"JetStream: {error}") from None


async def despite_election(connection: Connection, attempt: Callable[[], Awaitable[T]]) -> T:
    """Await `attempt()`. In a cluster, retry for `ELECTION_S`: a new bucket has no leader at first."""
    give_up_s = time.monotonic() + ELECTION_S
    while True:
        try:
            return await attempt()
        except LinkError as error:
            if isinstance(error, Denied) or not connection.is_clustered or time.monotonic() > give_up_s:
                raise
        await asyncio.sleep(_ELECTION_RETRY_S)


@dataclass(frozen=True, slots=True)
class Bucket:
    """An open JetStream key-value bucket with its current configuration.

    Attributes:
        store: the key-value client.
        config: the configuration of its stream.
        why_not_changed: the server's error, if it rejected an update of the configuration.
        size_bytes: its size when it was opened.
    """

    store: KeyValue
    config: StreamConfig
    why_not_changed: str = ""
    size_bytes: int = 0

    @property
    def name(self) -> str:
        """The bucket's name, without the `KV_` prefix of its stream."""
        return (self.config.name or "").removeprefix("KV_")


async def open_bucket(
    connection: Connection, config: KeyValueConfig, *, age_s_min: float = 0, needs_message_ttl: bool = False
) -> Bucket:
    """Open or create a key-value bucket, and raise its limits if necessary and permitted.

    Args:
        connection: a connection to a server with JetStream.
        config: the configuration for a new bucket. If the server rejects its replicas, it gets only one.
        age_s_min: the minimum retention; a shorter one is increased.
        needs_message_ttl: enable per-message TTLs, also on a bucket from before NATS 2.11.

    Raises:
        LinkError, Lost: see `ask`.
    """
    store = await _open_or_make(connection, config)
    info = (await ask(connection, store.status())).stream_info
    has = info.config
    age_s = max(has.max_age or 0, age_s_min) if has.max_age else 0
    allow_ttl = has.allow_msg_ttl or (needs_message_ttl and knows_message_ttl(connection))
    if age_s == (has.max_age or 0) and allow_ttl == has.allow_msg_ttl:
        return Bucket(store, has, "", info.state.bytes)
    try:
        wanted = has.evolve(max_age=age_s, allow_msg_ttl=allow_ttl)
        changing = connection.client.jetstream(timeout=JETSTREAM_S).update_stream(wanted)
        return Bucket(store, (await ask_if_permitted(connection, changing)).config, "", info.state.bytes)
    except LinkError as error:
        return Bucket(store, has, str(error), info.state.bytes)


async def ask_if_permitted(connection: Connection, call: Awaitable[T]) -> T:
    """Like `ask`, but raise `Denied` at once for a missing permission, for which the call would only time out."""
    asking = asyncio.ensure_future(call)
    try:
        await connection.flush()
        return await ask(connection, asking)
    finally:
        asking.cancel()
        asking.add_done_callback(lambda ended: ended.cancelled() or ended.exception())  # discard the result


def knows_message_ttl(connection: Connection) -> bool:
    """Return whether the server supports per-message TTLs (NATS 2.11 or newer)."""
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
        return await ask(connection, _create(stream, config))
    except LinkError:
        try:  # another process may have just created it, with other limits
            return await ask(connection, stream.key_value(config.bucket))
        except nats.js.errors.BucketNotFoundError:
            pass
        raise


async def _create(stream: JetStreamContext, config: KeyValueConfig) -> KeyValue:
    if config.replicas > 1:
        with suppress(nats.js.errors.APIError):  # no cluster, too few servers, or a limit of the account
            return await stream.create_key_value(config)
    return await stream.create_key_value(config, replicas=1)


class DurableMessages:
    """A JetStream key-value bucket that stores messages for receivers that start later (`--durable`).

    An instance uses one NATS connection, and covers one root subject: the configured prefix of remaphore's subjects.

    Attributes:
        has_read_all: whether `follow` has delivered the messages that were stored when it began.
    """

    def __init__(self, connection: Connection, bucket: Bucket, wanted_ns: int) -> None:
        """Wrap the open JetStream bucket in which messages are stored for receivers that start later.

        `wanted_ns` is how long a sent message is stored, or how far a receiver looks back; 0 selects the default. See
        `open`.
        """
        self._connection = connection
        self._bucket = bucket.store
        self._has = bucket
        self._kept_ns = int((bucket.config.max_age or 0) * NS_PER_S) or FOR_EVER_NS
        self._wanted_ns = wanted_ns
        self._read_revision = 0
        self._has_read = False
        self.has_read_all = False

    @property
    def retention_ns(self) -> int:
        """The maximum age of the stored messages that a receiver reads, in nanoseconds.

        It is the age that the user requested, but at most the age limit of the JetStream bucket.
        """
        return min(self._wanted_ns or self._kept_ns, self._kept_ns)

    @classmethod
    async def open(
        cls, connection: Connection, settings: Settings, retention_ns: int, *, sends: bool = False
    ) -> "DurableMessages":
        """Open or create the JetStream key-value bucket that stores messages for receivers that start later.

        Args:
            connection: a connection to a server with JetStream.
            settings: provides the prefix of remaphore's NATS subjects, from which the bucket's name is derived.
            retention_ns: how long a sent message is stored, or how far a receiver looks back. 0 means the default for
                senders, and the bucket's retention for receivers.
            sends: the caller will store a message, so the bucket's retention must be long enough.

        Raises:
            LinkError, Lost: see `ask`.
        """
        wanted_ns = retention_ns or DEFAULT_RETENTION_NS
        config = KeyValueConfig(
            bucket=subjects.bucket(settings.subject, subjects.KEPT),
            history=1,
            ttl=durations.seconds(wanted_ns if sends else max(wanted_ns, DEFAULT_RETENTION_NS)),
            max_bytes=BUCKET_BYTES_MAX,
            replicas=REPLICAS,
        )
        age_s_min = durations.seconds(wanted_ns) if sends else 0
        return cls(connection, await open_bucket(connection, config, age_s_min=age_s_min), retention_ns)

    async def keep(self, on_subject: str, message: Message, encoded: bytes) -> int:
        """Store a signed message in the JetStream bucket, for receivers that start later.

        On return the server has written the message to a file, so it survives a server restart. It survives a power
        failure once that file is synced. That takes up to two minutes, unless the server's `sync_interval` is changed.
        A server older than NATS 2.11 may keep the message longer than requested.

        Returns:
            how long the message is stored, in nanoseconds. This is the requested duration. Without one, it is the
            default retention or the bucket's age limit, whichever is shorter.

        Raises:
            LinkError: see `ask`; also if the bucket cannot store messages for the requested duration.
            Lost: see `ask`.
        """
        wanted_ns = self._wanted_ns or DEFAULT_RETENTION_NS
        if self._wanted_ns > self._kept_ns:
            wanted = durations.show(wanted_ns)
            has = durations.show(self._kept_ns)
            raise Denied(
                f"cannot keep for {wanted}: the bucket {self._has.name} was made for {has}; ask for less, or delete it "
                f"and lose its retained signals ({self._has.why_not_changed})"
            )
        config = self._has.config
        if _claim_room(config) and self._has.size_bytes + len(encoded) > message_bytes_max(config):
            raise BucketFull
        lasts_ns = min(wanted_ns, self._kept_ns)
        ttl_s = -(-lasts_ns // NS_PER_S) if self._has.config.allow_msg_ttl else None
        # The key contains the message's hash, so a conflict means that an unconfirmed attempt already stored it.
        with suppress(nats.js.errors.KeyWrongLastSequenceError):
            key = subjects.kept_key(on_subject, message, encoded)
            await ask(self._connection, self._bucket.create(key, encoded, msg_ttl=ttl_s))
        return lasts_ns

    async def server_behind_ns(self) -> int:
        """Return the least by which the server's clock is behind this machine's; negative if it is ahead.

        Before NATS 2.10 the server does not report its time, and the result is 0.

        Raises:
            LinkError, Lost: see `ask`.
        """
        asked_ns = time.time_ns()
        asking = self._connection.client.request(f"$JS.API.STREAM.INFO.KV_{self._has.name}", timeout=JETSTREAM_S)
        stamp = json.loads((await ask(self._connection, asking)).data).get("ts")
        server_ns = int(datetime.fromisoformat(stamp).timestamp() * NS_PER_S) if stamp else asked_ns
        return min(max(asked_ns, server_ns), time.time_ns()) - server_ns

    async def claim(self, scope: bytes, encoded: bytes, mark: bytes = b"") -> bool:
        """Claim the stored message `encoded` for one receiver, so that the receiver does not process it twice.

        `scope` identifies the receiver. The claim is recorded atomically in the JetStream bucket. Return false if this
        receiver has already claimed the message, unless with the same unique `mark`: then this call repeats one that
        the server did not confirm.

        Raises:
            LinkError, Lost: see `ask`.
        """
        return await self.rival_claim(scope, encoded, mark) is None

    async def rival_claim(self, scope: bytes, encoded: bytes, mark: bytes) -> bytes | None:
        """Like `claim`, but return `None` on success, and otherwise the mark of the earlier claim."""
        key = subjects.claim_key(scope, encoded)
        while True:
            with suppress(nats.js.errors.KeyWrongLastSequenceError):
                await self._write_claim(lambda: self._bucket.create(key, mark))
                return None
            earlier = await self.read_claim(scope, encoded)
            if earlier is not None:  # otherwise released meanwhile, or not yet replicated
                return None if mark and earlier == mark else earlier

    async def read_claim(self, scope: bytes, claimed: bytes) -> bytes | None:
        """Return the value of a claim, or `None` if there is none. Raises the errors of `ask`."""
        with suppress(nats.js.errors.KeyNotFoundError):
            return (await ask(self._connection, self._bucket.get(subjects.claim_key(scope, claimed)))).value or b""
        return None

    async def replace_claim(self, scope: bytes, claimed: bytes, value: bytes) -> None:
        """Set the value of a claim, whether or not it exists. Raises the errors of `ask`."""
        await self._write_claim(lambda: self._bucket.put(subjects.claim_key(scope, claimed), value))

    async def release(self, scope: bytes, encoded: bytes, mark: bytes) -> None:
        """Undo the `claim` with these arguments, if it succeeded. Raises the same errors."""
        key = subjects.claim_key(scope, encoded)
        with suppress(nats.js.errors.KeyNotFoundError):
            entry = await ask(self._connection, self._bucket.get(key))
            if entry.value == mark:
                await self._write_claim(lambda: self._bucket.delete(key, last=entry.revision))

    async def _write_claim(self, write: Callable[[], Awaitable[object]]) -> None:
        """Await `write()`, after adding room if the bucket is full. Otherwise nobody could handle its messages."""
        while True:
            try:
                await ask(self._connection, write())
                return
            except BucketFull:
                if not await self._add_claim_room():
                    raise

    async def _add_claim_room(self) -> bool:
        has = (await ask(self._connection, self._bucket.status())).stream_info.config
        step_bytes = message_bytes_max(has) // 4
        room_bytes = _claim_room(has) + step_bytes
        if not step_bytes or room_bytes > CLAIM_ROOM_FACTOR * message_bytes_max(has):
            return False
        metadata = (has.metadata or {}) | {_CLAIM_ROOM: str(room_bytes)}
        wanted = has.evolve(max_bytes=message_bytes_max(has) + room_bytes, metadata=metadata)
        changing = self._connection.client.jetstream(timeout=JETSTREAM_S).update_stream(wanted)
        try:
            await ask_if_permitted(self._connection, changing)
        except Unanswered:
            raise
        except LinkError:  # no permission, or a limit of the account
            return False
        return True

    async def pull(self, on_subject: str, uuid: bytes, handle: Callable[[bytes, int], None]) -> None:
        """Pass the stored messages to `handle` at the link's pace, one for each round trip. See `read_next`."""
        while await self._read_next(on_subject, uuid, handle, BACKLOG_S_MAX):
            pass

    async def read_next(self, on_subject: str, uuid: bytes, handle: Callable[[bytes, int], None]) -> bool:
        """Pass the next message that `follow` has yet to deliver to `handle`, and return whether there was one.

        The arguments are those of `follow`, which will deliver the message again if it has begun.

        Raises:
            Denied: the permission is missing, or the server is too old for this request.
            LinkError, Lost: see `ask`.
        """
        return await self._read_next(on_subject, uuid, handle, JETSTREAM_S)

    async def _read_next(
        self, on_subject: str, uuid: bytes, handle: Callable[[bytes, int], None], timeout_s: float
    ) -> bool:
        pattern = f"$KV.{self._has.name}.{subjects.kept_filter(on_subject, uuid)}"
        request = json.dumps({"seq": self._read_revision + 1, "next_by_subj": pattern}).encode()
        asking = self._connection.client.request(f"$JS.API.STREAM.MSG.GET.KV_{self._has.name}", request, timeout_s)
        reply = await (ask if self._has_read else ask_if_permitted)(self._connection, asking)
        self._has_read = True
        response = json.loads(reply.data)
        if error := response.get("error"):
            if error["code"] == HTTPStatus.NOT_FOUND:
                return False
            kind = Denied if error["code"] == HTTPStatus.BAD_REQUEST else LinkError
            raise kind(f"JetStream: {error.get('description')}")
        entry = response["message"]
        self._read_revision = max(self._read_revision, entry["seq"])
        if entry.get("data") and fnmatchcase(entry["subject"], pattern):  # an old server may ignore the pattern
            handle(base64.b64decode(entry["data"]), int(datetime.fromisoformat(entry["time"]).timestamp() * NS_PER_S))
        return True

    async def follow(
        self, on_subject: str, uuid: bytes, handle: Callable[[bytes, int], None], caught_up: asyncio.Event
    ) -> None:
        """Pass the messages stored in the JetStream bucket to `handle`, and then each newly stored message, until
        cancelled or disconnected.

        Args:
            on_subject: the receiver's subject.
            uuid: the id that a message must carry (`-u`); empty matches all messages.
            handle: receives the bytes and the time the server stored them (Unix nanoseconds); must not raise.
            caught_up: set once all previously stored messages have been delivered, or were sent but do not arrive.

        Raises:
            LinkError, Lost: see `ask`.
        """
        client = self._connection.client
        name = self._has.name
        context = BacklogContext(client, timeout=BACKLOG_S_MAX)
        context.after_revision = self._read_revision
        patient = KeyValue(name, f"KV_{name}", f"$KV.{name}.", context, direct=False)
        watching = patient.watch(subjects.kept_filter(on_subject, uuid), inactive_threshold=WATCHER_IDLE_S)
        try:
            watcher = await ask(self._connection, client.behind_backlog(watching, 2 * JETSTREAM_S))  # two requests
        except Unanswered as error:  # the response waits behind all stored messages
            advice = "if the link is too slow for the stored messages, send with a shorter --retention"
            kind = Lost if client.has_seen_backlog else Unanswered
            raise kind(f"{error}: {advice}") from None
        # nats-py notices lost messages only after one has arrived.
        none_arrived = asyncio.get_running_loop().call_later(IN_TRANSIT_S_MAX, caught_up.set)
        if not context.has_sent_all:  # a pending message may take long on a thin link
            none_arrived.cancel()
        pulling = asyncio.ensure_future(self._pull_after_silence(on_subject, uuid, handle, caught_up))
        try:
            while True:
                entry = await self._connection.or_lost(anext(watcher))
                none_arrived.cancel()
                pulling.cancel()
                if entry is None:
                    self.has_read_all = True
                    caught_up.set()
                    continue
                self._read_revision = max(self._read_revision, entry.revision or 0)
                if entry.operation is None and entry.value and entry.created is not None:
                    handle(entry.value, int(entry.created.timestamp() * NS_PER_S))
        finally:
            pulling.cancel()

    async def _pull_after_silence(
        self, on_subject: str, uuid: bytes, handle: Callable[[bytes, int], None], caught_up: asyncio.Event
    ) -> None:
        """Pull the stored messages that a watcher does not get, as when a leaf node has lost its link meanwhile."""
        while True:
            await asyncio.sleep(SILENT_S)
            try:
                while await self.read_next(on_subject, uuid, handle):
                    pass
            except (Denied, Lost):
                return
            except LinkError:  # the link is still down, or is busy with a large message
                continue
            self.has_read_all = True
            caught_up.set()
            return

"""Online backup and restore of a gateway's or relay's Redis data.

Writes are paused during a backup (CLIENT PAUSE), so that it is a consistent snapshot; reads continue. The pause expires
by itself if this program is killed. A cluster is paused and copied shard by shard. A backup file always has the key
names of a single server, so it restores into either.
"""

import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING, Any, BinaryIO

from redis import RedisCluster, exceptions

from rmb_peer import __version__
from rmb_peer.protocol.errors import LocalError
from rmb_peer.store.archive import BackupBad, Entry, Header, check_archive, entries_of, new_archive
from rmb_peer.store.backup_effort import Effort
from rmb_peer.store.data_format import FORMAT, RELEASE, RESTORING, VERSION, check_fields, format_fields
from rmb_peer.store.dump_commands import Command, commands_for, is_list
from rmb_peer.store.errors import StoreCause, store_cause
from rmb_peer.store.replicas import MARKER
from rmb_peer.store.scripts import lua
from rmb_peer.store.whole_cluster import steady_primaries

if TYPE_CHECKING:
    from redis import Redis

PAUSE_S_DEFAULT = 3.0
"""Default limit on how long Redis blocks writes during a backup.

A relay keeps locks in Redis that expire unless renewed within five seconds; a longer pause would lose them.
"""

LONG_PAUSE_S = 0.5
"""A pause of at least this length gets a warning, if the keys of other programs have caused it."""

SEPARATE_DATABASE = "keep those keys in a separate database or server"

BATCH_KEYS_MAX = 512
BATCH_BYTES = 8 * 1024 * 1024
"""Target size of one batch of keys copied from or to Redis. A backup adapts the number of keys per batch to it."""

_DUMP = lua("dump.lua")
"""Lua script that returns the server time and each key's TTL and DUMP. Ten times as fast as separate commands."""


class BackupFailed(LocalError):
    """A failed backup or restore; nothing was written. The message says what to do."""


class PauseTooShort(BackupFailed):
    """A backup that took longer than its write pause."""


class NotEmpty(BackupFailed):
    """A restore that would overwrite data."""


@dataclass(frozen=True, slots=True)
class ClusterKeys:
    """The differences between a program's keys on a cluster and on a single server.

    Attributes:
        on_cluster: returns the name of a backup's key on a cluster.
        in_backup: returns the name of a cluster's key in a backup.
        left_out: prefixes of the keys of running processes, which are copied neither from nor to a cluster.
    """

    on_cluster: Callable[[bytes], bytes]
    in_backup: Callable[[bytes], bytes]
    left_out: tuple[bytes, ...]


@dataclass(frozen=True, slots=True)
class BackupScope:
    """The set of Redis keys that a backup of a gateway or relay covers.

    Attributes:
        of: `gateway` or `relay`.
        format_key: the Redis hash that holds the data format version.
        prefixes: the key prefixes to include; empty for the whole database.
        made_anew: marker keys that are left out of the backup. After a restore, the gateway or relay finds them
            missing, and so knows that it has lost data.
        cluster: the keys on a cluster; `None` if the program cannot use one.
        newest: the newest data format that the program reads.
        spared: keys that are neither backed up nor replaced.
        other_identity: says whose an existing backup is; `None` if it is of the identity in this Redis, or of none.
        files: open files that the backup also gets, by name.
        own: the prefixes of the program's own keys, if the backup includes others. Any list counts as its own too.
    """

    of: str
    format_key: str
    prefixes: tuple[bytes, ...] = ()
    made_anew: tuple[str, ...] = ()
    cluster: ClusterKeys | None = None
    newest: int = field(default=FORMAT, kw_only=True)
    spared: tuple[str, ...] = field(default=(), kw_only=True)
    other_identity: "Callable[[Redis, Path], str | None]" = field(default=lambda redis, path: None, kw_only=True)
    files: Mapping[str, BinaryIO] = field(default_factory=dict, kw_only=True, compare=False)
    own: tuple[bytes, ...] = field(default=(), kw_only=True)

    @property
    def staging(self) -> bytes:
        """The prefix of the temporary keys that a restore writes before it replaces existing data."""
        return f"{self.format_key}.staged:".encode()

    def keys(self, redis: "Redis") -> Iterator[bytes]:
        """Yield the Redis keys that belong in a backup, without duplicates. The format version key is left out."""
        return self.among(redis.scan_iter(count=1000))

    def among(self, keys: Iterable[bytes]) -> Iterator[bytes]:
        """Yield those of `keys` that belong in a backup, without duplicates."""
        seen = {key.encode() for key in (self.format_key, *self.made_anew, *self.spared)}
        temporary = (self.staging, MARKER.encode())
        for key in keys:
            if key not in seen and self.covers(key) and not key.startswith(temporary):
                seen.add(key)
                yield key

    def covers(self, key: bytes) -> bool:
        """Return whether a key has one of the prefixes to include."""
        return key.startswith(self.prefixes or b"")

    def is_foreign(self, entry: Entry) -> bool:
        """Return whether a copied key belongs to another program."""
        return not (entry.key.startswith(self.own or b"") or is_list(entry.value))


@dataclass(frozen=True, slots=True)
class CopyResult:
    """The result of a backup or restore.

    Attributes:
        header: the backup's metadata.
        keys: the number of keys copied.
        paused_s: how long writes were paused; on a cluster, the longest pause of a shard.
        expired: the number of keys that had expired and were not restored.
        slowing_keys: the number of keys of other programs, if they have made the pause long.
        unknown: the number of keys that a trial left out, because the server lacks their type.
    """

    header: Header
    keys: int
    paused_s: float = 0.0
    expired: int = 0
    slowing_keys: int = field(default=0, kw_only=True)
    unknown: int = field(default=0, kw_only=True)


def back_up(redis: "Redis", kept: BackupScope, path: Path, *, pause_s: float | None) -> CopyResult:
    """Write all keys in scope to a backup file, and verify the file.

    Args:
        redis: the source; for a cluster, the client from `whole_store`.
        kept: the keys to back up.
        path: the backup file; an existing backup of the same identity is replaced at the end.
        pause_s: maximum time to pause writes; `None` for no pause, if no other client uses Redis.

    Raises:
        BackupFailed, BackupBad, DataUnfit: the data cannot be backed up, or the file failed verification.
        OSError, exceptions.RedisError: a file or Redis operation failed.
    """
    described: Any = redis.hgetall(kept.format_key)
    check_fields(described, "Redis", newest=kept.newest)
    header = _header(kept, int(described.get(VERSION.encode(), FORMAT)), _server_version(redis))
    names = _cluster_keys(redis, kept)
    copied: set[bytes] = set()
    paused_s = 0.0
    slowing_keys = 0

    def add(entry: Entry) -> None:
        if names is None:
            archive.add(entry)
        elif not entry.key.startswith(names.left_out):
            if (key := names.in_backup(entry.key)) in copied:
                raise BackupFailed(f"the cluster has both {key[:80]!r} and {names.on_cluster(key)[:80]!r}: delete one")
            copied.add(key)
            archive.add(entry._replace(key=key))

    with new_archive(path, header, files=kept.files) as archive, steady_primaries(redis) as servers:
        if path.exists() and (other := kept.other_identity(redis, path)):
            raise _not_replaced(kept, path, other)
        for server in servers:
            copy = _ServerCopy(server, kept, pause_s)
            took_s = copy.run(add, shard=names is not None)
            paused_s = max(paused_s, took_s)
            if took_s >= LONG_PAUSE_S and copy.effort.is_mostly_foreign:
                slowing_keys += copy.effort.foreign_keys
        if not (archive.entries or kept.files):
            raise BackupFailed(f"there is no data of a {kept.of} in this Redis database: check the URL")
    return CopyResult(header, archive.entries, paused_s, slowing_keys=slowing_keys)


def back_up_files(kept: BackupScope, path: Path, other_identity: Callable[[Path], str | None]) -> None:
    """Like `back_up`, where there is no Redis: write only `kept.files`."""
    with new_archive(path, _header(kept, FORMAT, ""), files=kept.files):
        if path.exists() and (other := other_identity(path)):
            raise _not_replaced(kept, path, other)


def _header(kept: BackupScope, data_format: int, server: str) -> Header:
    return Header(kept.of, data_format, __version__, datetime.now(UTC).isoformat(timespec="seconds"), server)


def _not_replaced(kept: BackupScope, path: Path, other: str) -> BackupFailed:
    return BackupFailed(
        f"{path} was not replaced, because it is the backup of {other}. If this {kept.of} has lost its data, "
        "restore that backup. Otherwise choose another name, or move the file away"
    )


class _ServerCopy:
    """The copy of one server's keys, within a write pause of at most `pause_s` seconds; without a pause for `None`.

    The keys are listed inside the pause too, because a key that is created or renamed meanwhile could be missed.
    """

    def __init__(self, server: "Redis", kept: BackupScope, pause_s: float | None) -> None:
        self.effort = Effort()
        self._server = server
        self._kept = kept
        self._pause_s = pause_s
        self._began_s = time.monotonic()

    def run(self, add: Callable[[Entry], None], *, shard: bool) -> float:
        """Pass each entry to `add` as it is read, and return for how many seconds writes were paused."""
        if self._pause_s is None:
            self._copy(add, shard)
            return 0.0
        _pause(self._server, self._pause_s)
        try:
            self._copy(add, shard)
        finally:
            _unpause(self._server)
        return time.monotonic() - self._began_s

    def _copy(self, add: Callable[[Entry], None], shard: bool) -> None:
        for entry in _read(self._server, self._kept.among(self._listed()), shard=shard):
            self.effort.add_copied(len(entry.value), is_foreign=self._kept.is_foreign(entry))
            self._check_time()
            add(entry)
        self._check_time()

    def _listed(self) -> Iterator[bytes]:
        server: Any = self._server
        cursor = 0
        while True:
            cursor, keys = server.scan(cursor, count=1000)
            for key in keys:
                if self._kept.covers(key):
                    yield key
                else:
                    self.effort.add_skipped()
            self._check_time()
            if not cursor:
                return

    def _check_time(self) -> None:
        if self._pause_s is None or time.monotonic() - self._began_s <= self._pause_s:
            return
        pause = f"a write pause of {self._pause_s:g} s"
        if self.effort.is_mostly_foreign:
            raise PauseTooShort(
                f"other programs have too many keys in this database for {pause} (at least "
                f"{self.effort.foreign_keys:,}): {SEPARATE_DATABASE}, or let all programs wait longer with --pause-s"
            )
        raise PauseTooShort(f"Redis holds more data than can be copied in {pause}: allow more with --pause-s")


def restore(
    redis: "Redis", kept: BackupScope, path: Path, *, replace: bool = False, finish: Callable[[], None] | None = None
) -> CopyResult:
    """Restore a backup into Redis.

    A failure changes nothing. If this program is killed, gateways and relays will not start on the partial data.

    Args:
        redis: the target; for a cluster, the client from `whole_store`.
        kept: the keys that the backup may contain.
        path: the backup file.
        replace: replace existing data, in one transaction at the end. Otherwise the target must be empty. A
            cluster has no such transaction: its data is deleted once it has accepted a trial copy of the backup, and a
            failure after that leaves a partial restore.
        finish: completes the restored data. If it fails, the restore counts as partial.

    Raises:
        BackupFailed, BackupBad, DataUnfit: the backup is invalid or incompatible, or the target is not empty.
        OSError, exceptions.RedisError: a file or Redis operation failed.
    """
    header = _check_backup(kept, path)
    interrupted = redis.hexists(kept.format_key, RESTORING)
    if not (replace or interrupted) and (redis.exists(kept.format_key) or next(kept.keys(redis), None) is not None):
        raise NotEmpty("the Redis database is not empty: restore into another data directory or database")
    _server_version(redis)
    names = _cluster_keys(redis, kept)
    target = _Target(redis, kept.staging if replace and not names else b"", header)
    version = format_fields(header.format)
    partial = {**version, RESTORING: 1}
    _unlink(redis, [key for key in redis.scan_iter(count=1000) if key.startswith(kept.staging)])
    if replace and names:
        trial = _Target(redis, kept.staging, header)
        try:
            trial.write(_restorable(path, kept, names))
        finally:
            _unlink(redis, trial.written)
        redis.hset(kept.format_key, mapping=partial)
        _unlink(redis, [*(key.encode() for key in kept.made_anew), *kept.keys(redis)])
        expired = target.write(_restorable(path, kept, names))
        _finish(redis, kept, finish)
        return CopyResult(header, len(target.written), expired=expired)
    if not replace:
        if interrupted:
            _unlink(redis, [*(key.encode() for key in kept.made_anew), *kept.keys(redis)])
        redis.hset(kept.format_key, mapping=partial)
    try:
        expired = target.write(_restorable(path, kept, names))
        if replace:
            _swap(redis, kept, target.written, partial if finish else version)
    except BaseException:
        with suppress(exceptions.RedisError):  # then the marker stays, and the next restore cleans up
            _unlink(redis, target.written)
            if not replace:
                redis.unlink(kept.format_key)
        raise
    _finish(redis, kept, finish)
    return CopyResult(header, len(target.written), expired=expired)


def restore_on_trial(redis: "Redis", kept: BackupScope, path: Path) -> CopyResult:
    """Restore a backup into an empty temporary server. Keys of a type that this server lacks are left out.

    Raises:
        as for `restore`.
    """
    header = _check_backup(kept, path)
    target = _Target(redis, b"", header, skips_unknown=True)
    redis.hset(kept.format_key, mapping=format_fields(header.format))
    expired = target.write(_restorable(path, kept, None))
    return CopyResult(header, len(target.written) - target.unknown, expired=expired, unknown=target.unknown)


def _finish(redis: "Redis", kept: BackupScope, finish: Callable[[], None] | None) -> None:
    if finish is not None:
        finish()
    redis.hdel(kept.format_key, RESTORING)


def _cluster_keys(redis: object, kept: BackupScope) -> ClusterKeys | None:
    return kept.cluster if isinstance(redis, RedisCluster) else None


def _restorable(path: Path, kept: BackupScope, names: ClusterKeys | None) -> Iterator[Entry]:
    """Yield the entries of a backup that are to be restored, under the names that they have in the target."""
    skipped = {key.encode() for key in kept.made_anew}
    for entry in entries_of(path):
        if entry.key in skipped:
            continue
        if names is None:
            yield entry
        elif not entry.key.startswith(names.left_out):
            yield entry._replace(key=names.on_cluster(entry.key))


def _swap(redis: "Redis", kept: BackupScope, staged: list[bytes], version: dict[Any, Any]) -> None:
    """Replace the existing data in Redis with the restored data, in one transaction.

    The restored keys (`staged`) are renamed from their temporary names to their real names. `version` is written to the
    Redis hash that describes the data format.
    """
    with redis.pipeline(transaction=True) as swap:
        swap.unlink(kept.format_key, *kept.made_anew, *kept.keys(redis))
        for key in staged:
            swap.rename(key, key.removeprefix(kept.staging))
        swap.hset(kept.format_key, mapping=version)
        swap.execute(raise_on_error=False)  # RENAME fails for a key that has just expired; an aborted EXEC raises


def _unlink(redis: "Redis", keys: list[bytes]) -> None:
    for start in range(0, len(keys), BATCH_KEYS_MAX):
        with redis.pipeline(transaction=False) as pipe:
            for key in keys[start : start + BATCH_KEYS_MAX]:  # on a cluster, one command cannot span slots
                pipe.unlink(key)
            pipe.execute()


def _check_backup(kept: BackupScope, path: Path) -> Header:
    foreign: list[bytes] = []

    def check_key(key: bytes) -> None:
        if not foreign and (key == kept.format_key.encode() or not kept.covers(key)):
            foreign.append(key[:80])

    header, _ = check_archive(path, check_key)
    if header.of != kept.of:
        raise BackupBad(f"{path} is a backup of a {header.of}, not of a {kept.of}")
    if foreign:  # it would overwrite the data of another program in the same database
        raise BackupBad(f"{path} contains the key {foreign[0]!r}, which no backup of a {kept.of} has: use another file")
    described = {VERSION.encode(): str(header.format).encode(), RELEASE.encode(): header.release.encode()}
    check_fields(described, str(path), newest=kept.newest)
    return header


class _Target:
    """The Redis server into which a backup is restored.

    Attributes:
        written: the keys sent to the server so far.
        unknown: how many of them the server has rejected for their type; only with `skips_unknown`.
    """

    def __init__(self, redis: "Redis", prefix: bytes, header: Header, *, skips_unknown: bool = False) -> None:
        self.written: list[bytes] = []
        self.unknown = 0
        self._redis = redis
        self._prefix = prefix
        self._source = header.server or "the server of the backup"
        self._skips_unknown = skips_unknown

    def write(self, entries: Iterable[Entry]) -> int:
        """Write keys and values from a backup to Redis, and return how many were skipped as already expired."""
        now_ms = time.time() * 1000
        expired = 0

        def commands() -> Iterator[Command]:
            nonlocal expired
            for entry in entries:
                if 0 < entry.expires_ms <= now_ms:
                    expired += 1
                else:
                    yield from self._commands(entry)

        for batch in _batches(commands()):
            with self._redis.pipeline(transaction=False) as pipe:
                for command in batch:
                    options = {"parse_justid": True} if command.name == "XCLAIM" else {}
                    pipe.execute_command(command.name, *command.arguments, **options)  # type: ignore[no-untyped-call]
                replies = pipe.execute(raise_on_error=False)  # a raised error would quote the value, perhaps a secret
            for command, reply in zip(batch, replies, strict=True):
                if isinstance(reply, Exception) or command.reply not in (None, reply):
                    self._on_failure(command, reply)
        return expired

    def _commands(self, entry: Entry) -> Iterator[Command]:
        key = self._prefix + entry.key
        self.written.append(key)
        try:
            yield from commands_for(key, entry.value)
        except ValueError as error:
            raise BackupBad(f"cannot read the key {entry.key[:80]!r} ({error}): use another backup") from None
        if entry.expires_ms:
            yield Command("PEXPIREAT", (key, entry.expires_ms))

    def _on_failure(self, command: Command, reply: object) -> None:
        key = command.arguments[0]
        assert isinstance(key, bytes)
        name = repr(key.removeprefix(self._prefix)[:80])
        if not isinstance(reply, Exception):
            raise BackupFailed(f"the list {name} changed during the restore: stop its readers and writers, and repeat")
        if isinstance(reply, exceptions.NoPermissionError):
            permission = command.name.split()[0].lower()
            raise BackupFailed(f"Redis rejected the key {name} ({reply}): this user needs the key, and `+{permission}`")
        is_not_understood = type(reply) is exceptions.ResponseError
        if is_not_understood and command.name == "RESTORE":
            if not self._skips_unknown:
                raise BackupFailed(
                    f"this Redis server cannot read the type of the key {name} ({reply}): "
                    f"restore into {self._source} or later"
                )
            self.unknown += 1
        elif not (is_not_understood and command.is_optional):
            raise BackupFailed(f"Redis rejected the key {name}: {reply}")


def _pause(redis: "Redis", pause_s: float) -> None:
    try:
        redis.client_pause(round(pause_s * 1000), all=False)
    except exceptions.ResponseError as error:
        raise _pause_rejected("CLIENT PAUSE", error) from None


def _unpause(redis: "Redis") -> None:
    try:
        redis.client_unpause()
    except exceptions.ResponseError as error:
        raise _pause_rejected("CLIENT UNPAUSE", error) from None


def _pause_rejected(command: str, error: exceptions.ResponseError) -> BackupFailed:
    advice = "use your provider's backups, or the server's own snapshots"
    if isinstance(error, exceptions.NoPermissionError):
        advice = "give this user `+client|pause +client|unpause`, or use your provider's backups"
    return BackupFailed(f"Redis rejects {command} ({error}), which a backup needs to pause writes: {advice}")


def _read(redis: "Redis", keys: Iterable[bytes], *, shard: bool) -> Iterator[Entry]:
    """Read `keys` from Redis, and yield each with its value in DUMP format and its expiry time.

    Keys are fetched in batches that start small, because a value can be many megabytes. `shard` says that the
    server is part of a cluster.
    """
    batch: list[bytes] = []
    size = 1
    for key in keys:
        batch.append(key)
        if len(batch) >= size:
            entries = _dump(redis, batch, shard)
            yield from entries
            length = sum(len(entry.value) for entry in entries)
            size = max(1, size // 2) if length > BATCH_BYTES else min(BATCH_KEYS_MAX, size * 2)
            batch = []
    yield from _dump(redis, batch, shard)


def _dump(redis: "Redis", keys: list[bytes], shard: bool) -> list[Entry]:
    if not keys:
        return []
    try:
        # A shard rejects declared keys of several slots, but lets a script read any key that it has.
        script, declared = (_DUMP.replace("KEYS", "ARGV"), 0) if shard else (_DUMP, len(keys))
        now_ms, *replies = redis.eval_ro(script, declared, *keys)
    except exceptions.ResponseError as error:
        is_unknown = store_cause(error) is StoreCause.UNKNOWN_COMMAND
        if not (shard or isinstance(error, exceptions.NoPermissionError) or is_unknown):
            raise
        now_ms, *replies = _dump_singly(redis, keys)
    found = zip(keys, replies[::2], replies[1::2], strict=True)
    return [Entry(key, value, now_ms + left if left >= 0 else 0) for key, left, value in found if value is not None]


def _dump_singly(redis: "Redis", keys: list[bytes]) -> list[Any]:
    """Return the server time in milliseconds, then each key's PTTL and DUMP, using a pipeline of plain commands.

    This replaces the Lua script `_DUMP` on servers that block scripts during CLIENT PAUSE (Redis 6.2).
    """
    with redis.pipeline(transaction=False) as pipe:
        pipe.time()
        for key in keys:
            pipe.pttl(key)
            pipe.dump(key)
        (seconds, microseconds), *replies = pipe.execute()
    return [seconds * 1000 + microseconds // 1000, *replies]


def _batches(commands: Iterable[Command]) -> Iterator[list[Command]]:
    batch: list[Command] = []
    length = 0
    for command in commands:
        batch.append(command)
        length += command.size
        if len(batch) >= BATCH_KEYS_MAX or length >= BATCH_BYTES:
            yield batch
            batch = []
            length = 0
    yield batch


def _server_version(redis: "Redis") -> str:
    """Return the server's name and version, or an empty string if INFO is denied.

    Raises:
        BackupFailed: `redis` is a client of only one server of a cluster.
    """
    try:
        info: dict[str, Any] = redis.info()
    except exceptions.ResponseError:
        return ""
    if info.get("cluster_enabled") and not isinstance(redis, RedisCluster):
        raise BackupFailed("Redis is a cluster: use the backups of its nodes instead")
    if "valkey_version" in info:
        return f"Valkey {info['valkey_version']}"
    return f"Redis {info.get('redis_version', '')}".strip()

"""The files of a bridge's data directory in a site's backup.

The change log of published buckets is left out: an old one would announce contents that have since been replaced.
"""

import io
import json
import os
import sqlite3
import tempfile
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path
from typing import Any, BinaryIO

from rmb_peer.bridges.core.progress import as_restored
from rmb_peer.bridges.state.positions import FILE, KEY, OWNER, STATUS
from rmb_peer.runtime.files.directory_owner import as_owner
from rmb_peer.runtime.files.git_ignore import make_ignored_directory
from rmb_peer.runtime.files.output_files import make_directory, replacing
from rmb_peer.store.archive import BackupBad, file_parts

FILES = (FILE, "known-twins.db", "objects/subscribed.sqlite")

_JOURNALS = ("-wal", "-shm", "-journal")


@contextmanager
def snapshots(data: Path, failed: Callable[[str], None]) -> Iterator[dict[str, BinaryIO]]:
    """Yield a consistent copy of each file that `data` has, by name. The bridge may be running.

    A file that is damaged or cannot be copied is left out, and `failed` gets the reason.

    Raises:
        OSError: the directory cannot be read.
    """
    with ExitStack() as stack:
        copies = {}
        with as_owner(data):
            for name in FILES:
                try:
                    (data / name).stat()
                except (FileNotFoundError, NotADirectoryError):
                    continue
                try:
                    copies[name] = stack.enter_context((_positions if name == FILE else _database)(data / name))
                except (OSError, ValueError, TypeError, sqlite3.Error) as error:
                    advice = "if it is damaged, move it away; if there is no room for a temporary copy, set TMPDIR"
                    failed(f"cannot copy {data / name} ({error}): {advice}")
        yield copies


def _positions(path: Path) -> BinaryIO:
    stopped = json.loads(path.read_bytes()) | {STATUS: json.dumps({"time_s": 0})}
    return io.BytesIO(json.dumps({name: as_restored(str(text)) for name, text in stopped.items()}, indent=1).encode())


def mark_restored(redis: Any) -> None:
    """Mark the positions in a restored Redis, so that the bridge reports what it may copy again."""
    for name, value in redis.hgetall(KEY).items():
        redis.hset(KEY, name, as_restored(value.decode()))


def _database(path: Path) -> BinaryIO:
    path.open("rb").close()  # SQLite's error would not say that a permission is missing
    with tempfile.TemporaryDirectory(prefix="rmb-") as folder:
        copy = Path(folder) / path.name
        with closing(sqlite3.connect(path)) as source, closing(sqlite3.connect(copy)) as target:
            source.backup(target)
        return copy.open("rb")


def own_record(files: Mapping[str, BinaryIO]) -> bytes | None:
    """Return the twin record of the bridge of which these are the `snapshots`, if it has saved one."""
    positions = files.get(FILE)
    return _record_in(positions.getvalue()) if isinstance(positions, io.BytesIO) else None


def saved_record(backup: Path) -> bytes | None:
    """Return the twin record of the bridge in a backup; `None` if it has none, or is damaged."""
    with suppress(BackupBad), file_parts(backup) as parts:
        return _record_in(b"".join(part for name, part in parts if name == FILE))
    return None


def _record_in(positions: bytes) -> bytes | None:
    with suppress(ValueError, LookupError, TypeError, RecursionError):
        return str(json.loads(positions)[OWNER]).encode()
    return None


def names_in(backup: Path) -> list[str]:
    """Return the names of the bridge's files in a backup.

    Raises:
        BackupBad, OSError: the backup is damaged or unreadable, or has another file.
    """
    with file_parts(backup) as parts:
        names = sorted({name for name, _ in parts})
    for name in names:
        if name not in FILES:
            raise BackupBad(f"{backup} contains the file {name[:80]!r}, which no bridge has: use another backup")
    return names


def restore_files(backup: Path, data: Path) -> list[str]:
    """Write a backup's files into `data`, and return lines for the operator. Present files are newer, and stay.

    Raises:
        BackupBad, OSError: the backup is unusable, or a file cannot be written.
    """
    names = names_in(backup)
    with file_parts(backup) as parts, as_owner(data), ExitStack() as stack:
        kept = [name for name in names if os.path.lexists(data / name)]
        make_ignored_directory(data)
        written = {name: stack.enter_context(_new_file(data / name)) for name in names if name not in kept}
        for name, part in parts:
            if name in written:
                written[name].write(part)
                written[name].flush()  # a full disk must show before the first file is in place
    lines = [f"restored the bridge's {', '.join(written)} in {data.absolute()}"] if written else []
    if kept:
        lines.append(
            f"warning: kept the present {', '.join(kept)} in {data.absolute()} instead of the backup's. If the bridge "
            "has started there without its data, stop it and restore into an empty data directory"
        )
    return lines


@contextmanager
def _new_file(path: Path) -> Iterator[BinaryIO]:
    make_directory(path.parent)
    for suffix in _JOURNALS:  # SQLite would apply those of a lost database to the restored one
        path.with_name(path.name + suffix).unlink(missing_ok=True)
    with replacing(path) as new, new.open("wb") as file:
        yield file

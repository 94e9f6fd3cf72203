"""`backup` and `restore` of both programs: reach the store, whether its program runs or not, copy, say how it went."""

import argparse
import asyncio
import os
import shutil
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager, nullcontext, suppress
from pathlib import Path
from typing import TYPE_CHECKING, TypeVar

from redis.exceptions import ResponseError

from rmb_peer.embedded.folder import EmbeddedServerFailed, lock_folder
from rmb_peer.embedded.valkey import STORE_FOLDER, EmbeddedValkey, url_in
from rmb_peer.protocol.errors import LocalError
from rmb_peer.runtime.output_files import for_directory_owner, ownership_advice
from rmb_peer.runtime.printable import printable
from rmb_peer.runtime.settings import path_type
from rmb_peer.store.backup import PAUSE_S_DEFAULT, BackupScope, Copied, back_up, restore
from rmb_peer.store.errors import reason_of
from rmb_peer.store.library import AWAY, open_synchronous_redis

if TYPE_CHECKING:
    from redis import Redis

EXIT_OK, EXIT_FAILED = 0, 1
ANSWER_S_MAX = 60.0
"""Longest wait for one answer of the store: some megabytes, and a busy disk."""

_PAUSE_S_MAX = 3600.0
T = TypeVar("T")


def add_backup_flags(parser: argparse.ArgumentParser) -> None:
    """The file to write, and how long the store may pause."""
    parser.add_argument("file", metavar="FILE", type=path_type, help="the backup; replaces only an older backup")
    parser.add_argument(
        "--pause-s",
        type=_seconds,
        default=PAUSE_S_DEFAULT,
        metavar="N",
        help="how long the store may take no writes while it is copied (default %(default)g)",
    )


def back_up_command(prog: str, kept: BackupScope, arguments: argparse.Namespace, url: str | None, folder: Path) -> int:
    """Write the backup.

    Args:
        prog: the command, for messages.
        kept: whose data.
        arguments: from `add_backup_flags`.
        url: of the store; `None` for that in `folder`.
        folder: data folder of an embedded store.
    """

    def copy(redis: "Redis", alone: bool) -> Copied:
        return back_up(redis, kept, arguments.file, pause_s=None if alone else arguments.pause_s)

    def told(done: Copied) -> str:
        paused = f", for which the store paused {done.paused_s:.2f} s" if done.paused_s else ""
        return f"{arguments.file}: {done.keys} keys of a {kept.of}, written and read again{paused}"

    if url is None and not (folder / STORE_FOLDER).is_dir():
        sys.stderr.write(f"{prog}: there is no store in {folder}: name the {kept.of}'s data folder, or --redis\n")
        return EXIT_FAILED
    return _run(prog, copy, told, arguments.file, url, folder)


def restore_command(
    prog: str,
    kept: BackupScope,
    file: Path,
    url: str | None,
    folder: Path,
    advice: str = "",
    *,
    work: "Callable[[Redis], tuple[Copied, list[str]]] | None" = None,
) -> int:
    """Fill a store from a backup; arguments as for `back_up_command`. `advice` is printed after a success.

    `work` restores instead of the plain `restore`, and also returns lines to print.
    """

    def copy(redis: "Redis", alone: bool) -> tuple[Copied, list[str]]:
        if url is None:  # our own server: have it validate each value in depth
            with suppress(ResponseError):  # recent versions of Valkey always do, and have no such setting
                redis.config_set("sanitize-dump-payload", "yes")
        return work(redis) if work else (restore(redis, kept, file), [])

    def told(result: tuple[Copied, list[str]]) -> str:
        done, lines = result
        expired = f"; {done.expired} more had expired" if done.expired else ""
        summary = f"restored {done.keys} keys of a {kept.of} as of {done.header.made_at}{expired}"
        owner = ownership_advice(folder) if url is None else ""
        return "\n".join(filter(None, [summary, *map(printable, lines), advice.rstrip(), printable(owner)]))

    return _run(prog, copy, told, file, url, folder)


def _run(
    prog: str,
    work: "Callable[[Redis, bool], T]",
    told: Callable[[T], str],
    file: Path,
    url: str | None,
    folder: Path,
) -> int:
    try:
        if url is not None:
            done = _with_client(url, lambda redis: work(redis, False))
        else:
            done = asyncio.run(_in_folder(folder, work))
    except (LocalError, EmbeddedServerFailed) as error:
        reason = str(error)
    except OSError as error:
        reason = f"cannot use {error.filename or file}: {error.strerror or error}"
    except MemoryError:
        reason = f"not enough memory for the largest key of {file}"
    except AWAY as error:
        reason = f"the store cannot be used: {reason_of(error)}"
    except ValueError as error:
        reason = f"the store cannot be used: {error}"
    else:
        sys.stdout.write(f"{told(done)}\n")
        return EXIT_OK
    sys.stderr.write(f"{prog}: {printable(reason)}\n")
    return EXIT_FAILED


async def _in_folder(folder: Path, work: "Callable[[Redis, bool], T]") -> T:
    """Work with the store of a program that runs, or else start it for as long as that takes."""
    if await asyncio.to_thread(_answers, url_in(folder)):
        return await asyncio.to_thread(_with_client, url_in(folder), lambda redis: work(redis, False))
    has_store = (folder / STORE_FOLDER).exists()
    with for_directory_owner(folder), nullcontext() if has_store else _removed_on_failure(folder):
        server = await EmbeddedValkey.start(folder, memory_bytes_max=0)
        try:
            return await asyncio.to_thread(_with_client, server.url, lambda redis: work(redis, True))
        finally:
            await server.stop()


@contextmanager
def _removed_on_failure(folder: Path) -> Iterator[None]:
    """Remove the new store that a failed command has created, and the directories that were made for it."""
    files = [folder / name for name in (f"{EmbeddedValkey.name}.log", "lock") if not os.path.lexists(folder / name)]
    directories = [path for path in (folder, *folder.parents) if not path.exists()]
    try:
        yield
    except BaseException:
        with suppress(OSError, EmbeddedServerFailed), lock_folder(folder):  # unless another program uses it by now
            shutil.rmtree(folder / STORE_FOLDER, ignore_errors=True)
            for path in files:
                path.unlink(missing_ok=True)
            for path in directories:
                path.rmdir()
        raise


def _answers(url: str) -> bool:
    try:
        return _with_client(url, lambda redis: bool(redis.ping()))
    except AWAY:
        return False


def _with_client(url: str, work: "Callable[[Redis], T]") -> T:
    redis = open_synchronous_redis(url, answer_s_max=ANSWER_S_MAX)
    try:
        return work(redis)
    finally:
        redis.close()


def _seconds(text: str) -> float:
    try:
        value = float(text)
    except ValueError:
        value = 0.0
    if not 0 < value <= _PAUSE_S_MAX:
        raise argparse.ArgumentTypeError(f"{text[:20]!r}: expected seconds, at most {_PAUSE_S_MAX:g}")
    return value

"""The `backup` and `restore` commands of gateway and relay. They work whether or not the program is running."""

import argparse
import asyncio
import os
import shutil
import sys
import tempfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager, nullcontext, suppress
from pathlib import Path
from typing import TYPE_CHECKING, TypeVar

from rmb_peer.embedded.folder import EmbeddedServerFailed, lock_folder
from rmb_peer.embedded.valkey import STORE_FOLDER, EmbeddedValkey
from rmb_peer.embedded.valkey_socket import checked_url_in
from rmb_peer.protocol.errors import LocalError
from rmb_peer.runtime.configuration.quantities import read_duration
from rmb_peer.runtime.configuration.settings import flag_type, path_type
from rmb_peer.runtime.display.printable import printable
from rmb_peer.runtime.files.directory_owner import as_owner
from rmb_peer.runtime.files.git_ignore import GIT_IGNORE
from rmb_peer.runtime.files.output_files import ownership_advice
from rmb_peer.store.backup import (
    PAUSE_S_DEFAULT,
    SEPARATE_DATABASE,
    BackupScope,
    CopyResult,
    NotEmpty,
    PauseTooShort,
    back_up,
    restore,
    restore_on_trial,
)
from rmb_peer.store.errors import reason_of
from rmb_peer.store.library import AWAY, open_synchronous_redis, responds
from rmb_peer.store.replica_setting import split_replicas
from rmb_peer.store.replicas import UNCONFIRMED
from rmb_peer.store.url import public_url
from rmb_peer.store.whole_cluster import restore_problem, whole_store

if TYPE_CHECKING:
    from redis import Redis

EXIT_OK = 0
EXIT_FAILED = 1
ANSWER_S_MAX = 60.0
"""Timeout for one Redis reply, which may be several megabytes from a server with a busy disk."""

_PAUSE_S_MAX = 3600.0
T = TypeVar("T")


def add_backup_flags(parser: argparse.ArgumentParser) -> None:
    """Add the arguments of `backup` to `parser`: the output file and `--pause-s`."""
    parser.add_argument("file", metavar="FILE", type=path_type, help="the backup; replaces only an older backup")
    parser.add_argument(
        "--pause-s",
        type=flag_type(read_duration, 0, _PAUSE_S_MAX, positive=True),
        default=PAUSE_S_DEFAULT,
        metavar="N",
        help="maximum seconds for which Redis pauses writes during the copy (default %(default)g)",
    )


def back_up_command(
    prog: str,
    kept: BackupScope,
    arguments: argparse.Namespace,
    url: str | None,
    folder: Path,
    *,
    note: "Callable[[Redis], str] | None" = None,
) -> int:
    """Run the `backup` command and return its exit code.

    Args:
        prog: the command's name, for messages.
        kept: the keys to back up.
        arguments: the parsed arguments from `add_backup_flags`.
        url: the Redis URL; `None` for the embedded server in `folder`.
        folder: the data directory of the embedded server.
        note: returns a line about the copied data, which is printed on success.
    """

    def copy(redis: "Redis", alone: bool) -> tuple[CopyResult, str]:
        with whole_store(redis) if kept.cluster else nullcontext(redis) as store:
            try:
                done = back_up(store, kept, arguments.file, pause_s=None if alone else arguments.pause_s)
            except PauseTooShort as error:
                if url is not None:  # other clients may write to it, so it is paused even for a stopped program
                    raise
                raise PauseTooShort(f"{error}. A stopped {kept.of} needs no pause") from None
            return done, note(store) if note else ""

    def summarise(result: tuple[CopyResult, str]) -> str:
        done, line = result
        paused = f", for which Redis paused {done.paused_s:.2f} s" if done.paused_s else ""
        summary = f"{arguments.file}: {done.keys} keys of a {kept.of}, written and verified{paused}"
        warning = f"warning: {done.slowing_keys:,} keys of other programs made the pause long: {SEPARATE_DATABASE}"
        return "\n".join(filter(None, [summary, printable(line), warning if done.slowing_keys else ""]))

    if url is None and not (folder / STORE_FOLDER).is_dir():
        sys.stderr.write(f"{prog}: no Redis data in {folder}: specify the {kept.of}'s data directory, or --redis\n")
        return EXIT_FAILED
    return _run(prog, copy, summarise, arguments.file, url, folder)


def restore_command(
    prog: str,
    kept: BackupScope,
    file: Path,
    url: str | None,
    folder: Path,
    advice: str = "",
    *,
    work: "Callable[[Redis], tuple[CopyResult, list[str]]] | None" = None,
) -> int:
    """Run the `restore` command and return its exit code.

    Args:
        prog: the command's name, for messages.
        kept: the keys that a backup of this program covers.
        file: the backup.
        url: the Redis URL; `None` for the embedded server in `folder`.
        folder: the data directory of the embedded server.
        advice: text that is printed on success.
        work: if given, performs the restore instead of `restore`, and also returns lines to print.
    """

    def copy(redis: "Redis", alone: bool) -> tuple[CopyResult, list[str]]:
        with whole_store(redis) if kept.cluster else nullcontext(redis) as store:
            result = work(store) if work else (restore(store, kept, file), [])
            if url is not None and (replicas := split_replicas(url)[1]) and (why := restore_problem(store, replicas)):
                sys.stdout.write(f"{summarise(result)}\n")
                raise LocalError(f"{UNCONFIRMED}: {why}")
            return result

    def summarise(result: tuple[CopyResult, list[str]]) -> str:
        done, lines = result
        expired = f"; {done.expired} more had expired" if done.expired else ""
        summary = f"restored {done.keys} keys of a {kept.of} as of {done.header.made_at}{expired}"
        owner = ownership_advice(folder) if url is None else ""
        return "\n".join(filter(None, [summary, *map(printable, lines), advice.rstrip(), printable(owner)]))

    return _run(prog, copy, summarise, file, url, folder)


def add_check_flag(parser: argparse.ArgumentParser) -> None:
    """Add `--check` to the parser of `restore`."""
    text = "only test the backup, in a temporary embedded Redis; this uses no other data and contacts nobody"
    parser.add_argument("--check", action="store_true", help=text)


def check_command(
    prog: str, kept: BackupScope, file: Path, verify: "Callable[[Redis], list[str]]" = lambda _: []
) -> int:
    """Run `restore --check` and return its exit code. `verify` examines the restored data, and returns lines."""

    def check(redis: "Redis", alone: bool) -> list[str]:
        done = restore_on_trial(redis, kept, file)
        summary = f"{file} can be restored: {done.keys} keys of a {kept.of} as of {done.header.made_at}"
        return [printable(line) for line in (summary, *_unknown_note(done), *verify(redis))]

    try:
        with tempfile.TemporaryDirectory(prefix="rmb-") as folder:
            return _run(prog, check, "\n".join, file, None, Path(folder))
    except OSError as error:
        sys.stderr.write(f"{prog}: cannot use a temporary directory ({error.strerror}): set TMPDIR\n")
        return EXIT_FAILED


def _unknown_note(done: CopyResult) -> list[str]:
    if not done.unknown:
        return []
    return [
        f"warning: further keys whose type the embedded Redis lacks: {done.unknown}. Only the file's checksum covers "
        f"them. Restore this backup into {done.header.server or 'the version that it came from'} or later"
    ]


def _run(
    prog: str,
    work: "Callable[[Redis, bool], T]",
    summarise: Callable[[T], str],
    file: Path,
    url: str | None,
    folder: Path,
) -> int:
    def command() -> int:
        try:
            if url is not None:
                done = _with_client(url, lambda redis: work(redis, False))
            else:
                done = asyncio.run(with_embedded(folder, work))
        except NotEmpty as error:
            place = public_url(url) if url else (folder / STORE_FOLDER).absolute()
            raise LocalError(f"{place}: {error}. It may hold waiting messages that the backup lacks") from None
        sys.stdout.write(f"{summarise(done)}\n")
        return EXIT_OK

    return reporting_errors(prog, file, command)


def reporting_errors(prog: str, file: Path, command: Callable[[], int]) -> int:
    """Return the exit code of `command`, which works on the backup `file`. If it fails, print the reason."""
    try:
        return command()
    except BrokenPipeError:
        raise
    except (LocalError, EmbeddedServerFailed) as error:
        reason = str(error)
    except OSError as error:
        reason = f"cannot use {error.filename or file}: {error.strerror or error}"
    except MemoryError:
        reason = f"not enough memory for the largest key of {file}"
    except AWAY as error:
        reason = f"cannot use Redis: {reason_of(error)}"
    except ValueError as error:
        reason = f"cannot use Redis: {error}"
    sys.stderr.write(f"{prog}: {printable(reason)}\n")
    return EXIT_FAILED


async def with_embedded(folder: Path, work: "Callable[[Redis, bool], T]") -> T:
    """Call `work` with a client of the embedded Redis in `folder`, and return its result.

    If that server is not running, it is started just for the call, and `work` gets true as its second argument.
    """
    if await asyncio.to_thread(responds, url := checked_url_in(folder), ANSWER_S_MAX):
        return await asyncio.to_thread(_with_client, url, lambda redis: work(redis, False))
    has_store = (folder / STORE_FOLDER).exists()
    with nullcontext() if has_store else _removed_on_failure(folder):
        server = await EmbeddedValkey.start(folder, memory_bytes_max=0)
        try:
            return await asyncio.to_thread(_with_client, server.url, lambda redis: work(redis, True))
        finally:
            await server.stop()


@contextmanager
def _removed_on_failure(folder: Path) -> Iterator[None]:
    """Context manager that cleans up the data directory `folder` if the block raises an exception.

    It deletes the embedded Redis's data. It also deletes the log file, lock file, `.gitignore` and directories, if the
    block created them.
    """
    names = (f"{EmbeddedValkey.name}.log", "lock", GIT_IGNORE)
    files = [folder / name for name in names if not os.path.lexists(folder / name)]
    directories = [path for path in (folder, *folder.parents) if not path.exists()]
    try:
        yield
    except BaseException:
        # The lock fails if another program uses the directory by now.
        with suppress(OSError, EmbeddedServerFailed), as_owner(folder), lock_folder(folder):
            shutil.rmtree(folder / STORE_FOLDER, ignore_errors=True)
            for path in files:
                path.unlink(missing_ok=True)
            for path in directories:
                path.rmdir()
        raise


def _with_client(url: str, work: "Callable[[Redis], T]") -> T:
    redis = open_synchronous_redis(url, answer_s_max=ANSWER_S_MAX)
    try:
        return work(redis)
    finally:
        redis.close()

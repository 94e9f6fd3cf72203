"""Moves the files that are being sent aside, so that a new file under the same name is another one. All of it blocks.

A file's place there has a random id, which is part of its key. After a crash it is sent with the same key.
"""

import errno
import fcntl
import hashlib
import os
import secrets
import shutil
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

from rmb_peer.folders.archive import Archive, directory_below
from rmb_peer.folders.names import OWN_DIRECTORY, cut, fault_of
from rmb_peer.folders.settling import Version
from rmb_peer.queues.codec.durable_fields import KEY_BYTES_MAX
from rmb_peer.runtime.files.descriptors import opened
from rmb_peer.runtime.files.disk_room import FULL
from rmb_peer.runtime.files.output_files import sync_directory
from rmb_peer.runtime.files.writers import has_writer, stays_open

SENDING = f"{OWN_DIRECTORY}/sending/"

SENT = f"{OWN_DIRECTORY}/sent"
LINGER_S = 3600
"""Where and for how long a sent file stays if it may have a writer that cannot be seen, such as another user's."""

_DIGEST_BYTES = 12
_OF_THE_DISK = *FULL, errno.EROFS, errno.EIO


def original_name(place: str) -> str:
    """Return the name that a file had before it was moved aside."""
    return place.removeprefix(SENDING).partition("/")[2] if place.startswith(SENDING) else place


class Claimed(NamedTuple):
    """A file that was moved aside to `place`. `listed` is the name under which it was found."""

    place: str
    listed: str
    version: Version

    @property
    def name(self) -> str:
        """The name that travels."""
        return original_name(self.place)

    @property
    def key(self) -> str:
        """Its idempotency key. It begins with the file's own name, so that `rmb-peer where` finds that."""
        text = f"{self.place} {self.version.size_bytes} {self.version.modified_ns}"
        digest = hashlib.blake2b(text.encode(), digest_size=_DIGEST_BYTES).hexdigest()
        return f"{cut(self.name.rpartition('/')[2], KEY_BYTES_MAX - len(digest) - 1)} {digest}"


class Spool:
    """The files of one watched folder. Those that were accepted go to `archive`, or else are deleted."""

    def __init__(self, root: Path, archive: Archive | None) -> None:
        self.root = root
        self.archive = archive

    @contextmanager
    def locked(self) -> Iterator[int]:
        """Exclude a second watcher, and yield the descriptor of the directory `SENDING`.

        Raises:
            OSError: the folder cannot be used. It is a `BlockingIOError` if there is another watcher.
        """
        with directory_below(self.root, SENDING.split("/")[:2]) as directory:
            lock = os.open(".lock", os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW, 0o600, dir_fd=directory)
            try:
                fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
                self._remove_empty(self.root / SENDING)
                yield directory
            finally:
                os.close(lock)

    def claim(self, files: Sequence[tuple[str, Version]]) -> tuple[list[Claimed], dict[str, str]]:
        """Move aside the files that are unchanged and closed. Also return why others can never be sent.

        Raises:
            OSError: the disk fails. The next look finds those that were moved.
        """
        batch = f"{SENDING}{secrets.token_hex(8)}/"
        claimed, skipped = [], {}
        for name, version in files:
            place = name if name.startswith(SENDING) else batch + name
            try:
                if fault := fault_of(original_name(place)):
                    skipped[name] = f"{fault}: rename it"
                elif self._is_finished(name, version) and self._move(name, place, version):
                    claimed.append(Claimed(place, name, version))
            except FileNotFoundError:
                continue
            except OSError as error:
                if error.errno in _OF_THE_DISK:
                    raise
                skipped[name] = f"it cannot be read or moved ({error.strerror})"
        places = (Path(name) for one in claimed for name in (one.place, one.listed))
        for directory in {parent for place in places for parent in place.parents}:
            with suppress(FileNotFoundError):
                sync_directory(self.root / directory)
        self._remove_empty(self.root / batch, itself=True)
        return claimed, skipped

    def finish(self, files: Sequence[Claimed]) -> None:
        """Delete or move the files that were accepted. One that has changed since stays, and is sent again."""
        for one in files:
            if not one.version.is_still_at(path := self.root / one.place):
                continue
            if self.archive is not None:
                self.archive.put(path, one.name, one.version.modified_ns / 1e9, may_link=True)
            with suppress(FileNotFoundError):  # the archive has no hard links, and so has taken it
                self._release(one)
        self._tidy(files)

    def _release(self, one: Claimed) -> None:
        with (path := self.root / one.place).open("rb") as file:
            is_closed = has_writer(file.fileno()) is False
        if is_closed:
            path.unlink()
            return
        _, size_bytes, modified_ns, _ = one.version
        marks = f"{int(time.time()) + LINGER_S}_{size_bytes}_{modified_ns}_{secrets.token_hex(4)}"
        (target := self.root / SENT / marks / one.name).parent.mkdir(parents=True)
        path.rename(target)

    def review_sent(self) -> None:
        """Delete the files whose time in `SENT` has ended. One that has changed there is sent again."""
        for directory in (self.root / SENT).glob("*_*_*_*"):
            with suppress(ValueError):  # it is not ours
                until_s, size_bytes, modified_ns = map(int, directory.name.split("_")[:3])
                version = Version(0, size_bytes, modified_ns, 0)
                files = [Path(top, name) for top, _, names in os.walk(directory) for name in names]
                if not all(map(version.is_still_at, files)):
                    directory.rename(self.root / SENDING / directory.name)
                elif until_s < time.time():
                    shutil.rmtree(directory)

    def give_back(self, one: Claimed) -> str:
        """Return a file that was not sent to its name, unless another has that. Return where it is."""
        if os.path.lexists(original := self.root / one.name):
            return one.place
        original.parent.mkdir(parents=True, exist_ok=True)
        (self.root / one.place).rename(original)
        self._tidy([one])
        return one.name

    def _is_finished(self, name: str, version: Version) -> bool:
        with opened(self.root / name) as descriptor:
            is_same = Version.of(os.fstat(descriptor)) == version
            return is_same and not stays_open(descriptor, self.root / SENDING, 0)

    def _move(self, name: str, place: str, version: Version) -> bool:
        """Return whether it is still the same file. Another one settles where it is."""
        target = self.root / place
        if name != place:
            target.parent.mkdir(parents=True, exist_ok=True)
            (self.root / name).rename(target)
        return version.is_still_at(target)

    def _tidy(self, files: Sequence[Claimed]) -> None:
        for batch in {one.place.removesuffix(one.name) for one in files}:
            self._remove_empty(self.root / batch, itself=True)

    def _remove_empty(self, top: Path, *, itself: bool = False) -> None:
        for directory, _, _ in os.walk(top, topdown=False):
            if itself or Path(directory) != top:
                with suppress(OSError):
                    Path(directory).rmdir()

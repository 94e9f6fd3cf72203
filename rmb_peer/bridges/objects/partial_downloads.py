"""The data of unfinished downloads, kept between attempts so that an outage does not discard it."""

from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from tempfile import TemporaryFile
from typing import BinaryIO, NamedTuple

from rmb_peer.bridges.objects.sources import NotFetched
from rmb_peer.bridges.objects.subscriber_db import PendingObject


class PartFile(NamedTuple):
    """The temporary file for one part of an object, and the object's verified byte ranges that it holds."""

    file: BinaryIO
    verified: list[range]


class PartialDownload:
    """What has arrived of one version of an object, and is not yet in the local bucket.

    Attributes:
        tree_spans: the byte ranges that have arrived of the hash tree.
        verified_bytes: the bytes of content that all attempts have verified.
    """

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._parts: dict[range, PartFile] = {}
        self._free_files: list[BinaryIO] = []
        self._cleanup = ExitStack()
        self._paths: set[Path] = set()
        self.tree_spans: list[range] = []
        self.verified_bytes = 0

    @property
    def progress(self) -> int:
        """The bytes of content and hash tree that have arrived."""
        return self.verified_bytes + sum(map(len, self.tree_spans))

    def part(self, span: range) -> PartFile:
        """Return the file for the part with the byte range `span`."""
        if span not in self._parts:
            file = self._free_files.pop() if self._free_files else self._new_file()
            file.truncate(len(span))
            self._parts[span] = PartFile(file, [])
        return self._parts[span]

    def _new_file(self) -> BinaryIO:
        return self._cleanup.enter_context(TemporaryFile(dir=self._folder))

    def release(self, span: range) -> None:
        """Reuse the file of a stored part, because allocating new pages costs more than overwriting them."""
        self._free_files.append(self._parts.pop(span).file)

    def own(self, path: Path) -> None:
        """Delete the file `path` when the data is discarded."""
        self._paths.add(path)

    def disown(self, path: Path) -> None:
        """Undo `own`."""
        self._paths.remove(path)

    def discard(self) -> None:
        """Delete the files."""
        with suppress(OSError):  # a download reports what is wrong with the folder
            self._cleanup.close()
        for path in self._paths:
            with suppress(OSError):
                path.unlink()


class InterruptedDownloads:
    """The data of a subscription's downloads that wait for their next attempt."""

    def __init__(self, folder: Path, count_max: int) -> None:
        self._folder = folder
        self._count_max = count_max
        self._kept: dict[int, tuple[PendingObject, PartialDownload]] = {}

    @contextmanager
    def resumed(self, one: PendingObject) -> Iterator[PartialDownload]:
        """Yield what has arrived of `one`, which may be nothing. Keep it only if the block raises `NotFetched`."""
        self.discard(lambda kept: kept.id == one.id and kept.root != one.root)
        arrived = self._kept.pop(one.id)[1] if one.id in self._kept else PartialDownload(self._folder)
        with ExitStack() as cleanup:
            cleanup.callback(arrived.discard)
            try:
                yield arrived
            except NotFetched:
                if arrived.progress:
                    cleanup.pop_all()
                    self._keep(one, arrived)
                raise

    def _keep(self, one: PendingObject, arrived: PartialDownload) -> None:
        """Keep `arrived` for the next attempt. At the limit, discard the download that has the least data."""
        self._kept[one.id] = one, arrived
        if len(self._kept) > self._count_max:
            least = min(self._kept, key=lambda row: self._kept[row][1].progress)
            self.discard(lambda kept: kept.id == least)

    def progress(self, one: PendingObject) -> int:
        """Return the `progress` of the interrupted download of `one`; 0 if there is none."""
        return self._kept[one.id][1].progress if one.id in self._kept else 0

    def discard(self, is_useless: Callable[[PendingObject], bool]) -> None:
        """Delete the data of the objects for which `is_useless` is true."""
        for one, arrived in list(self._kept.values()):
            if is_useless(one):
                del self._kept[one.id]
                arrived.discard()

"""What `rmb-peer watch` and `serve --store` tell the site's status, in `keys.FOLDERS`. No I/O."""

from collections.abc import Iterator, Mapping
from contextlib import suppress
from typing import NamedTuple

import orjson

from rmb_peer.runtime.problems import Problem, Severity

FRESH_S = 180
"""Seconds after which a report is that of a program that has died."""

_TEXT_CHARS_MAX = 600


class FolderReport(NamedTuple):
    """The state of one folder.

    Attributes:
        waiting: the number of files that are to be sent; `None` for a folder that gets files.
        oldest_at_s: the Unix time since which the oldest of them has waited.
        ignored: the number of files that are never sent.
        failure, warning: the cause of `folder_failing` and of `folder_waiting`, or empty.
    """

    waiting: int | None
    oldest_at_s: int | None
    ignored: int
    failure: str
    warning: str

    def encode(self, now_s: int) -> bytes:
        """Return the stored form: a JSON array of the time of Redis, and the attributes."""
        texts = (text[:_TEXT_CHARS_MAX].encode(errors="replace").decode() for text in self[3:])
        return orjson.dumps([now_s, *self[:3], *texts])


def fresh_reports(stored: Mapping[bytes, bytes], now_s: float) -> dict[str, FolderReport]:
    """Return the valid reports of running programs, by their labels. Any application can write them."""
    found = {}
    for label, value in sorted(stored.items()):
        with suppress(ValueError):
            match orjson.loads(value):
                case [int(at_s), int() | None as count, int() | None as since, int(ignored), str(bad), str(slow), *_]:
                    if now_s - at_s < FRESH_S:
                        found[label.decode(errors="replace")] = FolderReport(count, since, ignored, bad, slow)
    return found


def folder_problems(reports: Mapping[str, FolderReport]) -> Iterator[Problem]:
    """Yield the problems of the folders."""
    for label, report in reports.items():
        if report.failure:
            remedy = "remove that cause; the files are then tried again within a few minutes"
            yield Problem("folder_failing", Severity.ERROR, f"`{label}` fails: {report.failure}", remedy)
        elif report.warning:
            remedy = "remove that cause; `rmb-peer queues` shows what waits for an offline site"
            yield Problem("folder_waiting", Severity.WARNING, f"Files wait in `{label}`: {report.warning}", remedy)

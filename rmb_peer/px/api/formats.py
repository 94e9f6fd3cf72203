"""Input and output formats: splitting input into lines, and printing committed messages as lines or JSON."""

import base64
import logging
from collections.abc import Iterable
from functools import cache
from itertools import repeat
from operator import contains

import orjson

from rmb_peer.px.api.lines import json_line
from rmb_peer.px.core.entries import name_of
from rmb_peer.px.core.events import Deliver
from rmb_peer.px.storage.history import Missing, News
from rmb_peer.runtime.logs import event, get_logger

_log = get_logger("px")


def as_json(portion: Iterable[News]) -> bytes:
    """Encode items read from the replicated log as one line of JSON each.

    An item is a committed message, a range of messages that are no longer retained, or a notice that the cluster was
    recreated after a disaster.
    """
    out: list[bytes] = []
    for news in portion:
        if isinstance(news, Deliver):
            out += _objects(news)
        elif isinstance(news, Missing):
            out.append(json_line({"gap": [news.first, news.last]}))
        else:
            out.append(json_line({"cluster": news.cluster, "recovered": True, "after": news.after}))
    return b"".join(out)


def _objects(deliver: Deliver) -> Iterable[bytes]:
    number = deliver.first
    for submission in deliver.messages:
        origin = name_of(submission.origin)
        for data in submission.data:
            try:
                key = "data"
                text = data.decode()
            except UnicodeDecodeError:
                key = "base64"
                text = base64.b64encode(data).decode()
            yield json_line({"number": number, "from": origin, "time": deliver.time_ms, key: text})
            number += 1


def as_lines(portion: Iterable[News]) -> bytes:
    """Encode committed messages as raw lines, or as JSON strings if they contain a line feed.

    Notices that messages are no longer retained, or that the cluster was recreated after a disaster, are logged as
    warnings instead.
    """
    lines: list[bytes] = []
    for news in portion:
        if isinstance(news, Deliver):
            for submission in news.messages:
                lines += submission.data
        elif isinstance(news, Missing):
            event(_log, logging.WARNING, "messages are no longer retained; the output has a gap", gap=list(news))
        else:
            event(_log, logging.WARNING, "the cluster was recovered", cluster=news.cluster, after=news.after)
    if any(map(contains, lines, repeat(ord("\n")))):
        _warn_of_line_feeds()
        lines = [orjson.dumps(line.decode(errors="replace")) if b"\n" in line else line for line in lines]
    return b"\n".join([*lines, b""])


@cache
def _warn_of_line_feeds() -> None:
    event(_log, logging.WARNING, 'messages with a line feed are printed as JSON strings; consider "format": "json"')


FORMS = {"lines": as_lines, "json": as_json}

"""The table. Rows of one group share their programs and take turns."""

import os
from collections.abc import Callable, Iterator
from dataclasses import dataclass

from tests.benchmarks.interfaces import bridges, loads, orders
from tests.benchmarks.interfaces.programs import COMMANDS

SMALL, MEDIUM, LARGE = (os.urandom(size) for size in (100, 60_000, 8 * 2**20))


def _orders(text: str) -> list[dict]:
    return [{"id": number, "article": text * 4, "price": number + 0.25} for number in range(600)]


ASCII_JSON, OTHER_JSON = _orders("plain letters "), _orders("Größe 茶🙂")
"""Both take about 60 kB in UTF-8."""


@dataclass(frozen=True)
class Row:
    """It runs `load(rig, *arguments)` repeatedly. If it is `prepared`, that returns what to time, only once."""

    name: str
    baseline: str | None
    load: Callable
    arguments: tuple
    prepared: bool = False


def _beside(baseline: tuple, *others: tuple, prepared: bool = False) -> Iterator[Row]:
    """Each tuple has a name, a load and its arguments."""
    for one in (baseline, *others):
        yield Row(one[0], None if one is baseline else baseline[0], one[1], one[2:], prepared)


def _calls() -> Iterator[Row]:
    yield from _beside(
        ("raw lists, single", loads.raw_lists, SMALL, 1),
        ("Client, single", loads.calls, SMALL, 1),
        ("SyncClient, single", loads.sync_calls, SMALL, 1),
        ("serve, single", loads.calls, SMALL, 1, "bench.cat.1"),
        ("send, single", loads.sends, 100, 1),
    )
    yield from _beside(
        ("raw lists, 256", loads.raw_lists, SMALL, 256),
        ("Client, 256", loads.calls, SMALL, 256),
        ("Client, 256, sync handlers", loads.calls, SMALL, 256, "bench.sync"),
        ("Client, 256, one handler", loads.calls, SMALL, 256, "bench.one"),
        ("send, 256", loads.sends, 100, 256),
    )
    yield from _beside(
        ("raw lists, 16", loads.raw_lists, SMALL, 16),
        ("SyncClient, 16 threads", loads.sync_calls, SMALL, 16),
        ("serve, 16, 8 workers", loads.calls, SMALL, 16, "bench.cat.8"),
        ("tunnels, 16, 8 workers", loads.calls, SMALL, 16, "bench.tunnels"),
    )
    yield from _beside(
        ("raw lists, 16 of 60 kB", loads.raw_lists, MEDIUM, 16),
        ("Client, 16 of 60 kB", loads.calls, MEDIUM, 16),
        ("Client, 16 of 60 kB, JSON", loads.calls, ASCII_JSON, 16, "bench.json"),
        ("Client, 16 of 60 kB, non-ASCII JSON", loads.calls, OTHER_JSON, 16, "bench.json"),
    )
    yield from _beside(
        ("raw lists, 8 MiB", loads.raw_lists, LARGE, 1),
        ("Client, 8 MiB", loads.calls, LARGE, 1),
        ("serve, 8 MiB", loads.calls, LARGE, 1, "bench.cat.1"),
    )


def _unusual() -> Iterator[Row]:
    for size in (4099, 65_537, 1_048_583):
        yield from _beside(
            (f"raw lists, {size:,} B", loads.raw_lists, LARGE[:size], 1),
            (f"Client, {size:,} B", loads.calls, LARGE[:size], 1),
            (f"send, {size:,} B", loads.sends, size, 1),
        )
    yield from _beside(
        (f"Client, {COMMANDS} calls of one command", loads.calls, SMALL, COMMANDS),
        (f"Client, {COMMANDS} commands", loads.calls_of_many_commands, SMALL),
    )


def _files() -> Iterator[Row]:
    for label, size, at_once in (("16 of 1 kB", 1000, 16), ("16 of 100 kB", 100_000, 16), ("8 MiB", len(LARGE), 1)):
        yield from _beside(
            (f"send, {label}", loads.sends, size, at_once), (f"file, {label}", loads.sends, size, at_once, True)
        )


def _libraries() -> Iterator[Row]:
    for label, value, at_once in (("single", "x" * 100, 1), ("256", "x" * 100, 256), ("60 kB of JSON", OTHER_JSON, 1)):
        names = ("Python", "Node", "Go", "Java", "PHP") if at_once == 1 else ("Python", "Node", "Go", "Java")
        yield from _beside(*((f"{name}, {label}", loads.library, value, at_once, name.lower()) for name in names))


def _topics() -> Iterator[Row]:
    yield from _beside(("Client, single", loads.calls, SMALL, 1), ("say, loop", loads.topic, SMALL, 16, "loop"))
    yield from _beside(
        ("say_all", loads.topic, SMALL, 500, "batch"),
        ("say, 64 tasks", loads.topic, SMALL, 64, "tasks"),
        ("say_all, named subscription", loads.topic, SMALL, 500, "batch", "display"),
    )
    yield from _beside(
        ("Client, 16 calls of 60 kB", loads.calls, MEDIUM, 16), ("say_all, 60 kB", loads.topic, MEDIUM, 16, "batch")
    )


def _connections() -> Iterator[Row]:
    for label, value, at_once in (("single", SMALL, 1), ("16", SMALL, 16), ("60 kB", MEDIUM, 1), ("8 MiB", LARGE, 1)):
        new = [(f"forward, {label}, new connection", loads.posts, value, at_once, "forward", False)]
        yield from _beside(
            (f"forward, {label}", loads.posts, value, at_once, "forward"),
            *(new if value is SMALL else ()),
            (f"proxy, {label}", loads.posts, value, at_once, "proxy"),
        )


def _nats() -> Iterator[Row]:
    for label, value, count in (("500 B", LARGE[:500], 2000), ("60 kB", MEDIUM, 50)):
        yield from _beside(
            (f"JetStream, {label}", bridges.stream, value, count, "plain"),
            (f"NATS bridge, {label}", bridges.stream, value, count, "bridged"),
        )


def _s3() -> Iterator[Row]:
    for label, *change in (
        ("64 new", "add", 64, 20_480),
        ("64 renames", "rename", 64, 20_480),
        ("64 deletions", "delete", 64, 20_480),
        ("8 MiB", "add", 1, len(LARGE)),
    ):
        yield from _beside(
            (f"S3 client, {label}", bridges.objects, *change, False),
            (f"S3 bridge, {label}", bridges.objects, *change, True),
            prepared=True,
        )


def _commands() -> Iterator[Row]:
    yield from _beside(
        ("Python with redis-py", loads.python, "import redis"),
        ("call", loads.command, "call lisbon bench.echo 42", "42"),
        ("call, login", loads.call_with_login),
        ("send", loads.command, "send lisbon bench.echo 42"),
        ("topic say", loads.command, "topic say news hello"),
        ("px send", loads.px_send),
        ("status", loads.command, "status", "porto"),
        ("where", loads.command, "where"),
        ("dead list", loads.command, "dead list"),
    )


def _backlog() -> Iterator[Row]:
    yield from _beside(
        ("Python with redis-py", loads.python, "import redis"),
        (f"where KEY, {loads.BACKLOG:,} waiting", loads.command_with_backlog, "where order-1234", "bench.nobody"),
        (f"status, {loads.BACKLOG:,} waiting", loads.command_with_backlog, "status", "porto"),
    )


def _folders() -> Iterator[Row]:
    for label, size, count in (("1 of 3 kB", 3001, 1), ("100 of 47 kB", 47_111, 100), ("1 of 23 MB", 23_000_007, 1)):
        shell = [(f"send --file to --store, {label}", orders.stored, size, count, "shell")] * (count == 1)
        yield from _beside(
            (f"file to a handler, {label}", loads.sends, size, count, True),
            (f"file to --store, {label}", orders.stored, size, count, "library"),
            (f"watch to --store, {label}", orders.stored, size, count, "watch"),
            *shell,
        )


def _open_orders() -> Iterator[Row]:
    yield from _beside(
        ("Client, single", loads.calls, SMALL, 1),
        *((f"Client.where, {count:,} open", orders.open_orders, count, "library") for count in (7, 1900)),
    )
    yield from _beside(
        ("Python with redis-py", loads.python, "import redis"),
        *((f"where --state open, {count:,}", orders.open_orders, count, "shell") for count in (7, 1900)),
    )


def _cancelling() -> Iterator[Row]:
    for count in (1, 300):
        yield from _beside(
            (f"send until delivered, {count}", orders.sent, count),
            (f"Client.cancel, {count}", orders.cancelled, count, "plain"),
            (f"Client.cancel in order, {count}", orders.cancelled, count, "in order"),
            *[("cancel --in-order, 1", orders.cancelled, count, "shell")] * (count == 1),
            prepared=True,
        )


def _distant() -> Iterator[Row]:
    yield from _beside(
        ("raw lists, single", loads.raw_lists, SMALL, 1),
        ("Client, single", loads.calls, SMALL, 1),
        ("send, single", loads.sends, 100, 1),
        ("file, 1 kB", loads.sends, 1000, 1, True),
        ("forward, single", loads.posts, SMALL, 1, "forward"),
        ("forward, new connection", loads.posts, SMALL, 1, "forward", False),
        ("proxy, single", loads.posts, SMALL, 1, "proxy"),
        ("proxy, 60 kB", loads.posts, MEDIUM, 1, "proxy"),
    )
    yield from _beside(
        ("raw lists, 256", loads.raw_lists, SMALL, 256),
        ("Client, 256, one handler", loads.calls, SMALL, 256, "bench.one"),
        ("send, 256", loads.sends, 100, 256),
    )
    yield from _beside(("send, 16 of 1 kB", loads.sends, 1000, 16), ("file, 16 of 1 kB", loads.sends, 1000, 16, True))


_GROUPS = (
    *(_calls, _unusual, _files, _folders, _libraries, _topics, _connections, _nats, _s3),
    *(_commands, _backlog, _open_orders, _cancelling, _distant),
)
GROUPS = {group.__name__.removeprefix("_"): list(group()) for group in _GROUPS}

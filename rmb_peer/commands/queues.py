"""`rmb-peer queues`: shows every list and stream with its length and the age of its oldest entry."""

import argparse
import sys
from typing import TYPE_CHECKING

from rmb_peer.commands.shared.command_line import EXIT_FAILED, EXIT_OK, complain, make_parser
from rmb_peer.commands.shared.store import EXIT_NO_STORE, add_store_flags, print_json, with_store
from rmb_peer.runtime.configuration.quantities import read_integer
from rmb_peer.runtime.configuration.settings import flag_type
from rmb_peer.runtime.display.amounts import bytes_text
from rmb_peer.runtime.display.printable import printable
from rmb_peer.runtime.display.tables import print_table

if TYPE_CHECKING:
    from rmb_peer.inspection.queue_summary import Queue
    from rmb_peer.inspection.store_reader import DurableQueue, StoreReader

PROG = "rmb-peer queues"

_EPILOG = f"""\
examples:
  rmb-peer queues
  rmb-peer queues --json | jq -r 'select(.what == "service") | "\\(.entries) \\(.name)"'
  rmb-peer queues --limit 1000 > /dev/null || echo "a queue is long"

service: requests queued for a service, aged from when they were sent. answers: reply lists that programs named in
`ret`, which a terminal shows as one line. The gateway's --unread-age deletes those without a reader.
The gateway never trims a list; at 10,000 entries it returns error 429.
Durable messages (`rmb-peer send`) are listed by the site for which they wait, with the reason. Requests
that wait for a retry are listed by command, with the time and the last error of the next one. Scheduled
messages are listed with their times: by command, or by the site that has stored them. --limit ignores them.

--json: one object per queue: name, what, entries, oldest_s, left_s (until the next deadline) and used_ratio (of a
message's lifetime); null if unknown. If `what` is "durable", also site, twin, size_bytes, reason, has_error,
is_refused, file_bytes and file_sent_bytes.
If it is "retries", also next_at_s, reason and failing_s. If it is "scheduled", also next_at_s and last_at_s;
if "scheduled at site", these and site and twin. oldest_uid is the id of a service's oldest request, or null.

exit codes:
  0  success
  1  a queue holds more than --limit, or no worker holds the request of --requeue
  2  wrong usage
  {EXIT_NO_STORE}  Redis cannot be used
"""


def build_parser() -> argparse.ArgumentParser:
    """Build the argument parser of `rmb-peer queues`."""
    parser = make_parser(PROG, "Show the backlog of the applications' lists and the gateway's own queues.", _EPILOG)
    parser.add_argument(
        "--limit", metavar="N", type=flag_type(read_integer), help="exit with 1 if a queue has more than N entries"
    )
    parser.add_argument(
        "--requeue", metavar="ID", help="retry a request that `status` reports as stranded; a running one runs twice"
    )
    add_store_flags(parser, is_administrative=True)
    return parser


def main(argv: list[str]) -> int:
    """Run `rmb-peer queues` and return its exit code; the help lists the codes."""
    arguments = build_parser().parse_args(argv)
    if arguments.requeue is not None:
        import asyncio

        return with_store(PROG, arguments.redis, lambda _: asyncio.run(_requeue(arguments)))
    return with_store(PROG, arguments.redis, lambda store: _queues(store, arguments))


async def _requeue(arguments: argparse.Namespace) -> int:
    import asyncio

    from rmb_peer.queues.leasing.lease_events import LeaseEvent
    from rmb_peer.queues.leasing.lease_upkeep import GatewayJanitor
    from rmb_peer.queues.leasing.stranded import StrandedRequests
    from rmb_peer.store.connection import ANSWER_S_MAX
    from rmb_peer.store.library import open_redis

    def show(done: LeaseEvent) -> None:
        if arguments.json:
            print_json({"command": done.command, "result": done.step.value, "detail": done.detail})
        else:
            print(printable(f"{done.command}: {done.step.value} ({done.detail})"))

    try:
        async with asyncio.timeout(ANSWER_S_MAX), open_redis(arguments.redis) as redis:
            if await GatewayJanitor(redis, StrandedRequests(), tell=show).requeue(arguments.requeue):
                return EXIT_OK
    except TimeoutError:
        complain(PROG, "Redis does not respond: check `rmb-peer status` before you try again")
        return EXIT_NO_STORE
    complain(PROG, "no worker holds a request with this id: see `rmb-peer status`")
    return EXIT_FAILED


def _summed_up(queues: list["Queue"]) -> list["Queue"]:
    """Replace several reply lists by one row, which names the longest."""
    from dataclasses import replace

    replies = [queue for queue in queues if queue.what == "answers"]
    if len(replies) < 2:
        return queues
    longest = max(replies, key=lambda queue: queue.entries)
    name = f"{len(replies)} reply lists (longest: {longest.name})"
    total = replace(longest, name=name, entries=sum(queue.entries for queue in replies))
    return [*(queue for queue in queues if queue.what != "answers"), total]


def _print_durable(queues: list["DurableQueue"]) -> None:
    from rmb_peer.inspection.durable_messages import queue_label
    from rmb_peer.runtime.display.durations import span_text

    has_files = any(queue.file_bytes for queue in queues)
    rows = [
        (
            printable(queue_label(queue.site, queue.twin)),
            str(queue.entries),
            bytes_text(queue.size_bytes),
            span_text(queue.oldest_s),
            *[queue.files] * has_files,
            printable(queue.reason),
        )
        for queue in queues
    ]
    head = ("durable messages for", "entries", "size", "oldest", *["files"] * has_files, "reason")
    print_table(head, rows, numbers={1, 2, 3})


def _queues(store: "StoreReader", arguments: argparse.Namespace) -> int:
    from dataclasses import asdict

    from rmb_peer.inspection.durable_messages import queue_label
    from rmb_peer.inspection.retries import RetryQueue, ScheduledQueue, with_later
    from rmb_peer.inspection.sent_schedules import SentQueue, sent_queues, sent_schedules
    from rmb_peer.inspection.store_reader import DurableQueue, clock_text
    from rmb_peer.runtime.display.durations import span_text

    queues = [*with_later(store.queues(), store), *sent_queues(sent_schedules(store), store.site_names())]
    if arguments.json:
        for queue in queues:
            print_json(asdict(queue))
    else:
        durable = [queue for queue in queues if isinstance(queue, DurableQueue)]
        retries = [queue for queue in queues if isinstance(queue, RetryQueue)]
        scheduled = [queue for queue in queues if isinstance(queue, ScheduledQueue)]
        others = [queue for queue in queues if not isinstance(queue, DurableQueue | RetryQueue | ScheduledQueue)]
        shown = _summed_up(others) if sys.stdout.isatty() else others
        rows = [(printable(q.name), q.what, str(q.entries), span_text(q.oldest_s)) for q in shown]
        print_table(("queue", "what", "entries", "oldest"), rows, numbers={2, 3})
        if durable:
            print()
            _print_durable(durable)
        if retries:
            print()
            commands = [
                (printable(q.name), str(q.entries), span_text(q.oldest_s), clock_text(q.next_at_s), printable(q.reason))
                for q in retries
            ]
            print_table(("retries for", "entries", "oldest", "next", "last error"), commands, numbers={1, 2})
        if scheduled:
            print()
            labels = [queue_label(q.site, q.twin) if isinstance(q, SentQueue) else q.name for q in scheduled]
            times = [
                (printable(label), str(q.entries), clock_text(q.next_at_s), clock_text(q.last_at_s))
                for label, q in zip(labels, scheduled, strict=True)
            ]
            print_table(("scheduled for", "entries", "next", "last"), times, numbers={1})
    longest = max(queue.entries for queue in queues if not isinstance(queue, ScheduledQueue))
    over = arguments.limit is not None and longest > arguments.limit
    return EXIT_FAILED if over else EXIT_OK

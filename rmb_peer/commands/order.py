"""`rmb-peer order`: appends to an ordered list, reads it, and shows its status.

An ordered list is a Redis list that receives the same messages in the same order at every site of a group.
"""

import argparse
import asyncio
import json
import os
import sys
from collections.abc import AsyncIterator
from typing import TYPE_CHECKING

from rmb_peer.commands.shared.command_line import (
    EXIT_FAILED,
    EXIT_OK,
    EXIT_TIMEOUT,
    EXIT_USAGE,
    add_action,
    add_redis_flag,
    complain,
    make_parser,
    print_fields,
    redis_unreachable,
)
from rmb_peer.commands.shared.input_pipe import read_lines
from rmb_peer.commands.shared.output_pipe import until_output_is_read, write_output
from rmb_peer.commands.shared.payload_text import json_field, one_line
from rmb_peer.commands.shared.store import EXIT_NO_STORE, add_store_flags, print_json, with_store
from rmb_peer.runtime.configuration.quantities import read_whole_duration
from rmb_peer.runtime.configuration.settings import flag_type, read_positive
from rmb_peer.runtime.display.printable import printable
from rmb_peer.runtime.display.tables import print_table

if TYPE_CHECKING:
    from rmb_peer.inspection.store_reader import StoreReader
    from rmb_peer.sdk.order import Order, OrderedMessage

PROG = "rmb-peer order"

EXIT_NO_NUMBER = 4

LINES_AT_ONCE = 1024

_EPILOG = f"""\
examples:
  rmb-peer order send bookings "seat 12A"
  tail -f bookings.log | rmb-peer order send bookings -
  rmb-peer order listen bookings --peek
  rmb-peer order listen bookings
  rmb-peer order listen bookings --count 1 --raw > next.json
  rmb-peer order status

The gateway needs a px member on its machine: rmb-peer --order cluster/alpha.json --order-groups bookings

exit codes:
  {EXIT_OK}  done
  {EXIT_FAILED}  rejected by the gateway; `listen`: messages are missing; `status`: the cluster or a list is blocked
  {EXIT_USAGE}  wrong usage
  {EXIT_TIMEOUT}  no gateway dequeued the message, so it is safe to resend; `status`: no gateway runs
  {EXIT_NO_NUMBER}  no sequence number before the timeout; the message will still be ordered
  {EXIT_NO_STORE}  Redis cannot be used
"""

_TIMEOUT_S_MAX = 999_999_999


def build_parser() -> argparse.ArgumentParser:
    """Build the argument parser of `rmb-peer order`."""
    parser = make_parser(
        PROG, "Total-order broadcast: every gateway of a group gets the same messages in the same order.", _EPILOG
    )
    actions = parser.add_subparsers(dest="action", required=True, metavar="send|listen|status")
    send = add_action(actions, "send", "submit messages and print their sequence numbers", _EPILOG)
    listen = add_action(actions, "listen", "dequeue messages from this gateway's list, and print them", _EPILOG)
    for action in (send, listen):
        action.add_argument("group", metavar="GROUP", help="name of the group")
        add_redis_flag(action, replicas=True)
    send.add_argument("text", metavar="TEXT", help="the message; - for each line of standard input")
    send.add_argument(
        "--timeout",
        type=flag_type(read_whole_duration, 1, _TIMEOUT_S_MAX),
        default=30,
        metavar="SECONDS",
        help="how long to wait for a sequence number; with -, also for a restarting gateway (default: 30)",
    )
    listen.add_argument("--count", type=flag_type(read_positive), metavar="N", help="exit after N messages")
    listen.add_argument("--peek", action="store_true", help="print the unread messages without removing them, and exit")
    listen.add_argument("--skip-gaps", action="store_true", help="report missing messages and continue")
    form = listen.add_mutually_exclusive_group()
    form.add_argument("--raw", action="store_true", help="write the bytes of the messages and nothing else")
    form.add_argument("--json", action="store_true", help="one JSON object per message")
    add_store_flags(add_action(actions, "status", "show the state of the cluster and of each list", _EPILOG))
    return parser


def main(argv: list[str]) -> int:
    """Run `rmb-peer order` and return its exit code; the help lists the codes."""
    arguments = build_parser().parse_args(argv)
    if arguments.action == "status":
        return with_store(PROG, arguments.redis, lambda store: _status(store, arguments))
    from rmb_peer.sdk.client import Client
    from rmb_peer.sdk.errors import BadAnswer, CallError, OrderGap, StoreUnavailable

    try:
        reads_lines = arguments.action == "send" and arguments.text == "-"
        order = Client(arguments.redis, wait_for_gateway=reads_lines).order(arguments.group)
        if arguments.action == "send":
            return asyncio.run(_send(order, arguments))
        return asyncio.run(_peek(order, arguments) if arguments.peek else _listen(order, arguments))
    except ValueError as error:
        complain(PROG, printable(str(error)))
        return EXIT_USAGE
    except StoreUnavailable as error:
        complain(PROG, redis_unreachable(arguments.redis, error.reason))
        return EXIT_NO_STORE
    except (OrderGap, BadAnswer) as error:
        complain(PROG, f"{printable(error.text)}; --skip-gaps continues after it")
    except CallError as error:
        complain(PROG, printable(error.text))
    return EXIT_FAILED


async def _send(order: "Order", arguments: argparse.Namespace) -> int:
    """Append the TEXT argument, or each line of standard input, to the ordered list; return the exit code."""
    sent = 0
    async with order:
        if arguments.text != "-":
            return await _send_lines(order, [os.fsencode(arguments.text)], 1, arguments)
        async for lines in _lines():
            if code := await _send_lines(order, lines, sent + 1, arguments):
                return code
            sent += len(lines)
    return EXIT_OK


async def _send_lines(order: "Order", lines: list[bytes], first: int, arguments: argparse.Namespace) -> int:
    """Send `lines` to the ordered list concurrently, print each one's sequence number or error; return the exit code.

    `first` is the input line number of `lines[0]`, for error messages.
    """
    from rmb_peer.sdk.errors import CallError, NoAnswer, NotTaken, StoreUnavailable

    code = EXIT_OK
    sending = (order.send(line, timeout_s=arguments.timeout) for line in lines)
    for place, outcome in enumerate(await asyncio.gather(*sending, return_exceptions=True), first):
        is_unstored_line = isinstance(outcome, StoreUnavailable) and arguments.text == "-"
        if is_unstored_line or isinstance(outcome, CallError | ValueError):
            text = outcome.text if isinstance(outcome, CallError) else str(outcome)
            complain(PROG, (f"line {place}: " if arguments.text == "-" else "") + printable(text))
            codes: dict[type, int] = {NotTaken: EXIT_TIMEOUT, NoAnswer: EXIT_NO_NUMBER, StoreUnavailable: EXIT_NO_STORE}
            code = code or codes.get(type(outcome), EXIT_FAILED)
        elif isinstance(outcome, BaseException):
            raise outcome
        else:
            print(outcome)
    sys.stdout.flush()
    if code and arguments.text == "-":
        complain(PROG, f"nothing after line {first + len(lines) - 1} was sent")
    return code


async def _lines() -> AsyncIterator[list[bytes]]:
    """Yield the lines of standard input in batches of up to `LINES_AT_ONCE`, as they arrive."""
    from rmb_peer.sdk.payloads import PAYLOAD_BYTES_MAX

    async for lines in read_lines(sys.stdin.fileno(), PAYLOAD_BYTES_MAX):
        for at in range(0, len(lines), LINES_AT_ONCE):
            yield lines[at : at + LINES_AT_ONCE]


async def _peek(order: "Order", arguments: argparse.Namespace) -> int:
    async with order:
        entries = await (order.peek(arguments.count) if arguments.count else order.peek())
    for entry in entries:
        if not isinstance(entry, Exception):
            await write_output(sys.stdout, _shown(entry, arguments))
        elif arguments.skip_gaps:
            complain(PROG, printable(entry.text))
        else:
            raise entry
    return EXIT_OK


async def _listen(order: "Order", arguments: argparse.Namespace) -> int:
    from rmb_peer.sdk.errors import BadAnswer, OrderGap

    if sys.stdout.isatty():
        complain(PROG, "this removes the messages, so another reader would miss them; --peek only shows them")
    count = 0
    async with order:
        while True:
            try:
                async for message in order:
                    await write_output(sys.stdout, _shown(message, arguments))
                    if arguments.count is None:  # otherwise the caller may read only after the exit
                        await until_output_is_read()
                    count += 1
                    if count == arguments.count:
                        return EXIT_OK
            except (OrderGap, BadAnswer) as error:
                if not arguments.skip_gaps:
                    raise
                complain(PROG, printable(error.text))


def _shown(message: "OrderedMessage", arguments: argparse.Namespace) -> bytes:
    if arguments.raw:
        return message.payload
    if arguments.json:
        fields = f'"num":{message.number},"src":{message.twin},"ref":{json.dumps(message.reference)}'
        fields += f',"member":{json.dumps(message.member)}'
        line = f'{{{fields},"now":{message.agreed_at_s},"payload":{json_field(message.payload)}}}\n'
    else:
        line = f"{message.number}\t{message.twin}\t{one_line(message.payload)}\n"
    return line.encode(errors="backslashreplace")


def _status(store: "StoreReader", arguments: argparse.Namespace) -> int:
    status = store.gateway_state()
    order = status["live"].get("order")
    if not status["running"]:
        complain(PROG, "no gateway runs on this Redis")
        return EXIT_TIMEOUT
    if order is None:
        complain(PROG, "this gateway has no ordered lists: start it with --order CONFIG.json")
        return EXIT_FAILED
    if arguments.json:
        print_json(order)
    else:
        fields = {
            "px member": order["socket"],
            "cluster": order["trouble"] or f"healthy; the last number is {order['number']}",
            "uncommitted": str(order["waiting"]),
            "since the start": ", ".join(f"{count} {name}" for name, count in order["counts"].items()),
        }
        print_fields({name: printable(value) for name, value in fields.items()})
        print()
        rows = [
            [
                *(str(group[name]) for name in ("name", "number", "behind", "entries")),
                group["obstacle"] or "has capacity",
            ]
            for group in order["groups"]
        ]
        print_table(("group", "at number", "behind", "unread", "list"), rows, numbers={1, 2, 3})
    return EXIT_FAILED if order["trouble"] or any(group["obstacle"] for group in order["groups"]) else EXIT_OK

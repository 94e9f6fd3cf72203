"""`rmb-peer call`: sends one request and prints the response.

It uses only Redis (spec rmb 5.2, 5.4), so it works with any gateway. `sdk/client.py` sends and receives; this module
has the flags and the output.
"""

import argparse
import contextlib
import io
import os
import sys
from collections.abc import AsyncIterator
from typing import TYPE_CHECKING, TextIO

from rmb_peer.commands.shared.command_line import (
    EXIT_FAILED,
    EXIT_OK,
    EXIT_TIMEOUT,
    EXIT_USAGE,
    cancelled_by_sigterm,
    complain,
    make_parser,
    redis_unreachable,
)
from rmb_peer.commands.shared.payload_text import as_text, for_eyes, json_field, one_line
from rmb_peer.commands.shared.request_arguments import (
    add_request_arguments,
    read_data,
)
from rmb_peer.queues.keys import LOCAL_REQUESTS
from rmb_peer.runtime.configuration.quantities import read_duration
from rmb_peer.runtime.configuration.settings import flag_type
from rmb_peer.runtime.display.error_text import without_wire_prefix
from rmb_peer.runtime.display.printable import printable

if TYPE_CHECKING:
    from rmb_peer.sdk.calls import Answer, Call, Outcome
    from rmb_peer.sdk.client import Client
    from rmb_peer.sdk.errors import CallError, NoAnswer
    from rmb_peer.sdk.streams import Stream

PROG = "rmb-peer call"

TIMEOUT_S_DEFAULT = 60.0
TIMEOUT_S_MAX = 1800.0
"""Maximum of `--timeout`: the longest lifetime that gateways give a message (spec rmb 5.2)."""

_EPILOG = """\
examples:
  rmb-peer call lisbon rmb.version
  rmb-peer call 7 echo '{"hello": "world"}'
  rmb-peer call 7,8,9 zos.system.version --timeout 10
  rmb-peer call 7 store @photo.jpg --schema image/jpeg
  date | rmb-peer call 7 echo - --raw
  rmb-peer call lisbon backup.fetch --stream > backup.tar

DATA is the payload itself, - for standard input, or @FILE. Without DATA the payload is empty.

One destination: the payload is printed unchanged (a newline is added to text that has none; --raw adds nothing).
Several, or a group such as @shops: one line per response, `SOURCE<tab>PAYLOAD`, in order of arrival.
--json: one object per line: src, shm, dat (base64), payload (the JSON value or text, null for other bytes), err, ms;
also src_name if the responding site has a name. A timeout is a line with err.code 408, and with twin, name, uid,
last_seen, last_seen_s and explanation, each null if unknown. An error has its destination in dst.
For a group, each line has dst, member and expected (the number of lines). An error for the whole group has no member.

--stream: the parts of one destination's response are written as they arrive: unchanged to a pipe or file, as safe text
to a terminal, or one line each with --json. --timeout applies to each part. Only exit code 0 means that the output is
complete. Ctrl-C or closing the pipe cancels the request.

Ctrl-C cancels the request at its destinations; a timeout does not.
After a timeout, the command says where the request was last seen. It may take 2 s more to ask the site for the cause.
On a terminal, it also asks a single site that is silent for 2 s, and says if the command has no service there.

exit codes:
  0  every destination responded
  1  a response is an error (its code and message are on standard error), or Redis cannot be used
  2  wrong usage
  3  no response before the timeout
"""


def build_parser() -> argparse.ArgumentParser:
    """Build the argument parser of `rmb-peer call`."""
    parser = make_parser(PROG, "Send a request through the gateway on this Redis and print the response.", _EPILOG)
    add_request_arguments(
        parser,
        "site name or twin id, or several separated by commas, or @GROUP",
        "command to call, such as zos.system.version",
        "tag of the request; `fail-fast` asks relays not to store it",
    )
    parser.add_argument(
        "--timeout",
        metavar="SECONDS",
        type=flag_type(read_duration, 0, TIMEOUT_S_MAX, positive=True),
        default=TIMEOUT_S_DEFAULT,
        help=f"how long to wait; also the request's lifetime (default {TIMEOUT_S_DEFAULT:g})",
    )
    parser.add_argument("--stream", action="store_true", help="accept a response in parts, and print them as they come")
    parser.add_argument("--sign", action="store_true", help="attach a signature that third parties can verify")
    parser.add_argument("--compress", action="store_true", help="compress the request and its response")
    parser.add_argument("--unordered", action="store_true", help="let later messages overtake this large one")
    parser.add_argument("--need-worker", action="store_true", help="fail within 2 s if the command has no worker")
    form = parser.add_mutually_exclusive_group()
    form.add_argument("--raw", action="store_true", help="write the payload's bytes and nothing else")
    form.add_argument("--json", action="store_true", help="print each response as one JSON object")
    return parser


def main(argv: list[str]) -> int:
    """Run `rmb-peer call` and return its exit code; the help lists the codes."""
    arguments = build_parser().parse_args(argv)
    arguments.group = arguments.twin[0] if str(arguments.twin[0]).startswith("@") else None
    if arguments.stream and _are_several(arguments):
        complain(PROG, "--stream needs exactly one destination")
        return EXIT_USAGE
    try:
        payload = read_data(arguments.data)
    except (OSError, ValueError) as error:
        complain(PROG, f"cannot use DATA: {error}")
        return EXIT_USAGE
    import asyncio

    from rmb_peer.sdk.calls import Call
    from rmb_peer.sdk.errors import StoreUnavailable
    from rmb_peer.sdk.payloads import Payload

    try:
        data = Payload(payload, arguments.schema)
        trace = os.environ.get("TRACEPARENT")  # OpenTelemetry's convention for child processes
        call = Call(
            arguments.twin,
            arguments.command,
            data,
            tag=arguments.tag,
            traceparent=trace,
            sign=arguments.sign,
            compress=arguments.compress,
            unordered=arguments.unordered,
            need_worker=arguments.need_worker,
        )
    except ValueError as error:
        complain(PROG, printable(str(error)))
        return EXIT_USAGE
    try:
        return asyncio.run(_call(arguments, call))
    except StoreUnavailable as error:
        complain(PROG, redis_unreachable(arguments.redis, error.reason))
        return EXIT_FAILED


async def _call(arguments: argparse.Namespace, call: "Call") -> int:
    from rmb_peer.sdk.client import CommandClient

    try:
        client = CommandClient(arguments.redis, cancel_abandoned=True)
    except ValueError as error:
        complain(PROG, redis_unreachable(arguments.redis, error))
        return EXIT_USAGE
    report = _Report(arguments)

    def terminate() -> None:
        # as after a timeout, the handler may finish
        client.cancel_abandoned = False

    with cancelled_by_sigterm(terminate):
        async with client, _hinting(client, call, arguments, report):
            if arguments.stream:
                await _print_stream(client.stream_call(call, timeout_s=arguments.timeout), arguments, report)
            else:
                calls = await _to_members(client, call, arguments, report) if arguments.group else [call]
                async with contextlib.aclosing(client.outcomes(calls, timeout_s=arguments.timeout)) as outcomes:
                    async for outcome in outcomes:
                        try:
                            await report.add(outcome)
                        except Exception:
                            client.cancel_abandoned = False  # a closed pipe must not cancel the other destinations
                            raise
            if report.missing:
                from rmb_peer.commands.call.timeouts import verify_causes

                await verify_causes(client, report.missing, call.command)
        return await report.finish()


@contextlib.asynccontextmanager
async def _hinting(
    client: "Client", call: "Call", arguments: argparse.Namespace, report: "_Report"
) -> AsyncIterator[None]:
    """Tell a user at a terminal early that the command has no service. A script causes no extra request."""
    if _are_several(arguments) or sys.stderr is None or not sys.stderr.isatty():
        yield
        return
    import asyncio

    from rmb_peer.commands.call.timeouts import hint_at_missing_service
    from rmb_peer.runtime.concurrency.tasks import end_tasks

    def tell(text: str) -> None:
        if not (report.parts or report.missing):
            complain(PROG, printable(text))

    hint = asyncio.create_task(hint_at_missing_service(client, arguments.twin[0], call.command, tell))
    try:
        yield
    finally:
        await end_tasks([hint])


def _are_several(arguments: argparse.Namespace) -> bool:
    return len(arguments.twin) > 1 or arguments.group is not None


async def _to_members(client: "Client", call: "Call", arguments: argparse.Namespace, report: "_Report") -> list["Call"]:
    """Return a call for each member of the group, and put the members in its place in `arguments`."""
    from copy import copy

    from rmb_peer.sdk.errors import CallError

    try:
        arguments.twin = await client.members(arguments.group)
    except CallError as error:
        await report.add(CallError(error.text, code=error.code))
        return []
    calls = [copy(call) for _ in arguments.twin]
    for one, site in zip(calls, arguments.twin, strict=True):
        one.twins = (site,)
    return calls


async def _print_stream(stream: "Stream", arguments: argparse.Namespace, report: "_Report") -> None:
    from rmb_peer.commands.call.stream_output import TerminalText, write_parts
    from rmb_peer.sdk.errors import CallError

    terminal = TerminalText() if sys.stdout.isatty() and not arguments.raw else None

    def render(part: "Answer") -> bytes:
        report.parts += 1
        if arguments.json:
            return _json_line(part, None, arguments)
        return part.payload if terminal is None else terminal(part)

    try:
        await write_parts(stream, render, sys.stdout.fileno())
    except CallError as error:
        await report.add(error)


class _Report:
    """Prints the responses and errors of `rmb-peer call` as they arrive, and derives the exit code from them."""

    def __init__(self, arguments: argparse.Namespace) -> None:
        self._arguments = arguments
        self.missing: list[NoAnswer] = []
        self.parts = 0
        self._failed = False
        self._timed_out = False
        self._not_taken = False

    async def add(self, outcome: "Outcome") -> None:
        from rmb_peer.sdk.calls import Answer
        from rmb_peer.sdk.errors import MessageExpired, NoAnswer, NotTaken

        if isinstance(outcome, NoAnswer):
            self.missing.append(outcome)
            self._timed_out = True
            self._not_taken = isinstance(outcome, NotTaken)
            return
        if isinstance(outcome, Answer):
            arguments = self._arguments
            await _print(_json_line(outcome, None, arguments) if arguments.json else _shown(outcome, arguments))
            return
        if self._arguments.json:
            await _print(_json_line(None, outcome, self._arguments))
        await self._explain(outcome)
        if isinstance(outcome, MessageExpired) and outcome.source == "":  # the gateway noticed before we did
            self._timed_out = True
        else:
            self._failed = True

    async def finish(self) -> int:
        """Report the missing responses, and return the exit code."""
        if self.missing:
            count = len(self._arguments.twin)
            which = "no response" if count == 1 else f"{len(self.missing)} of {count} responses missing"
            if self.parts:
                which = "the output is incomplete: no further part"
            taken = f": the request was never dequeued from {LOCAL_REQUESTS}; is a gateway running on this Redis?"
            await _complain(f"{which} within {self._arguments.timeout:g} s{taken if self._not_taken else ''}")
        for cause in {error.explanation for error in self.missing if error.explanation and error.uid is None}:
            await _complain(printable(cause))
        for error in self.missing:
            if self._arguments.json:
                await _print(_json_line(None, error, self._arguments))
            if error.uid is not None:
                site = f"{error.name or f'twin {error.twin}'}: " if _are_several(self._arguments) else ""
                await _complain(printable(f"{site}{error.explanation}; see `rmb-peer where {error.uid}`"))
        if self._failed:
            return EXIT_FAILED
        return EXIT_TIMEOUT if self._timed_out else EXIT_OK

    async def _explain(self, error: "CallError") -> None:
        from rmb_peer.sdk.errors import BadAnswer, RelayError

        if isinstance(error, BadAnswer):
            await _complain(printable(error.text))
        else:
            site = error.name or error.twin if error.source in ("", "0") and _are_several(self._arguments) else None
            about = f" (for {site})" if site else ""
            await _complain(f"{_origin(error)}: error {error.code}: {printable(error.text)}{about}")
            if isinstance(error, RelayError) and error.advice:
                await _complain(error.advice)


async def _print(data: bytes) -> None:
    from rmb_peer.commands.shared.output_pipe import write_output

    await write_output(sys.stdout, data)


async def _complain(text: str) -> None:
    """Do what `complain` does, without blocking the event loop: standard error may be a full pipe too."""
    from rmb_peer.commands.shared.output_pipe import write_output

    if not isinstance(sys.stderr, io.TextIOWrapper):  # redirected by a program that calls `main`
        complain(PROG, text)
        return
    await write_output(sys.stderr, _encoded(f"{PROG}: {without_wire_prefix(text)}\n", sys.stderr))


def _encoded(text: str, output: TextIO) -> bytes:
    return text.encode(output.encoding, "backslashreplace")


def _json_line(answer: "Answer | None", error: "CallError | None", arguments: argparse.Namespace) -> bytes:
    import base64
    import json

    from rmb_peer.sdk.errors import NoAnswer

    payload = b"" if answer is None else answer.payload
    source = answer.source if answer else error.source if error else ""
    seconds = answer.seconds if answer else error.seconds if error else 0.0
    fields = {
        "src": json.dumps(source),
        "shm": json.dumps(answer and answer.schema),
        "dat": json.dumps(base64.b64encode(payload).decode()),
        "payload": json_field(payload),
        "err": json.dumps(error and {"code": error.code, "message": error.text}, ensure_ascii=False),
        "ms": f"{seconds * 1000:.3f}",
    }
    if (name := answer.name if answer else error.name if error else None) and source not in ("", "0"):
        fields["src_name"] = json.dumps(name)
    if error and (site := error.name or error.twin):
        fields["dst"] = json.dumps(site)
    if arguments.group:
        fields |= {"dst": json.dumps(arguments.group), "expected": str(len(arguments.twin))}
        if member := name or (answer.twin if answer else error and error.twin):
            fields["member"] = json.dumps(str(member))
    if isinstance(error, NoAnswer):
        known = ("twin", "name", "uid", "last_seen", "last_seen_s", "explanation")
        fields |= {key: json.dumps(getattr(error, key)) for key in known}
    line = ",".join(f'"{name}":{value}' for name, value in fields.items())
    return f"{{{line}}}\n".encode()


def _shown(answer: "Answer", arguments: argparse.Namespace) -> bytes:
    if arguments.raw:
        return answer.payload
    if _are_several(arguments):
        source = answer.name if answer.name in arguments.twin else answer.source
        return f"{printable(source or '')}\t{one_line(answer.payload)}\n".encode()
    if sys.stdout.isatty():
        return _encoded(_for_terminal(answer), sys.stdout)
    lacks_line_end = as_text(answer.payload) is not None and not answer.payload.endswith(b"\n")
    return answer.payload + b"\n" if lacks_line_end else answer.payload


def _for_terminal(answer: "Answer") -> str:
    from rich.console import Console
    from rich.highlighter import JSONHighlighter
    from rich.text import Text

    shown = for_eyes(answer.payload)
    if shown is None:
        return f"({len(answer.payload)} bytes of {printable(answer.schema or 'unknown type')}; --raw writes them)\n"
    text = Text(shown[0])
    is_json = shown[1]
    if is_json:
        JSONHighlighter().highlight(text)
    console = Console()
    with console.capture() as captured:
        console.print(text, soft_wrap=True)
    return captured.get()


def _origin(error: "CallError") -> str:
    return {"": "gateway", "0": "relay"}.get(error.source, error.name or f"twin {printable(error.source)}")

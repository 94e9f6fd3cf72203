"""`rmb-peer dev`: starts a whole network on this machine, sends one request through it, and shows each step."""

import argparse
import asyncio
import json
import shlex
import signal
import tempfile
from collections.abc import Iterator
from contextlib import AsyncExitStack, contextmanager
from dataclasses import asdict
from pathlib import Path
from typing import TYPE_CHECKING, Any

from rmb_peer.commands.shared.command_line import EXIT_FAILED, EXIT_OK, complain, make_parser
from rmb_peer.commands.shared.payload_text import one_line
from rmb_peer.protocol.signatures import KEY_TYPES
from rmb_peer.protocol.site_names import check_site_name
from rmb_peer.runtime.configuration.settings import flag_type
from rmb_peer.runtime.display.printable import printable
from rmb_peer.runtime.display.tables import print_table
from rmb_peer.runtime.files.directory_owner import running_as_owner
from rmb_peer.runtime.processes.signal_copies import without_copies

if TYPE_CHECKING:
    from rmb_peer.commands.demo.bridges import BridgeDemoResult
    from rmb_peer.commands.demo.log_lines import LogLine
    from rmb_peer.commands.demo.network import Network, PartInfo
    from rmb_peer.commands.demo.round_trip import RoundTrip

PROG = "rmb-peer dev"

_EPILOG = """\
examples:
  rmb-peer dev                      start, show, keep running until Ctrl-C
  rmb-peer dev --sites office,shop  a named network with the site directories ./office and ./shop
  rmb-peer dev --once               send one message, show its path, stop
  rmb-peer dev --keep ./net         keep data and identities for the next time
  rmb-peer dev --json >net.json &   addresses and examples for a script
  rmb-peer dev --bridges            with NATS and S3 on each side, bridged; replicates a message and an object
  rmb-peer dev --partners           two named networks that are partners; traces a request from one to the other

Everything listens on 127.0.0.1 only, on free ports. Two Redis servers (Valkey), a relay with a twin registry, two
gateways with fresh identities, and an echo service on side B are started as separate processes. A Redis that dies
is restarted; if any other process dies, the whole network stops.

--sites starts only a relay, with its data in ./rmb-dev-relay, and one gateway for each name. The directories stay, and
the next run continues with them. You can stop a gateway, and start it by hand: rmb-peer --config office.
A site's directory may hold your programs; its keys and data are added to its .gitignore.

--json: one object: folder, parts (name, pid, address, twin, purpose), pages (URL by part), status_token_file,
examples (shell text by tool), ms, steps (ms, part, what), again_ms (a second message), answer, problem (null if the
payload was echoed);
with --bridges also bridges: nats_urls, steps, again_ms, s3_urls, object_ms, settings (text by file);
with --partners also operator_examples (shell text by purpose).

exit codes:
  0  stopped by Ctrl-C or SIGTERM; with --once: the message came back
  1  a process did not start or died, or the message did not come back
  2  wrong usage
"""


def build_parser() -> argparse.ArgumentParser:
    """Build the argument parser of `rmb-peer dev`."""
    parser = make_parser(PROG, "Start a whole network on this machine and send a message through it.", _EPILOG)
    parser.add_argument(
        "--sites",
        type=flag_type(_site_names),
        metavar="NAME,NAME",
        help="start a named network with a directory for each site, below the current one; takes only --off",
    )
    parser.add_argument(
        "--off",
        type=flag_type(_site_names),
        action="extend",
        default=[],
        metavar="NAME",
        help="create this site of --sites, but do not start its gateway; repeatable",
    )
    parser.add_argument("--once", action="store_true", help="stop after the message came back")
    parser.add_argument(
        "-k",
        "--key-type",
        type=str.lower,
        choices=KEY_TYPES,
        default=KEY_TYPES[0],
        help="key type of the gateways (default sr25519)",
    )
    parser.add_argument(
        "--keep", metavar="DIR", type=Path, help="keep data and identities here (default: a temporary directory)"
    )
    parser.add_argument(
        "--bridges",
        action="store_true",
        help="start NATS, S3 and a bridge on each side, too (extra `embedded`)",
    )
    parser.add_argument(
        "--partners",
        action="store_true",
        help="start two networks with a relay each, make them partners, and share one site of each; not with --keep, "
        "--bridges or --key-type",
    )
    parser.add_argument("--json", action="store_true", help="print one JSON object instead of text")
    return parser


def _site_names(text: str) -> list[str]:
    return list(dict.fromkeys(check_site_name(name.strip()) for name in text.split(",")))


def main(argv: list[str]) -> int:
    """Run `rmb-peer dev` and return its exit code; the help lists the codes."""
    parser = build_parser()
    arguments = parser.parse_args(argv)
    if arguments.partners and (arguments.keep or arguments.bridges or arguments.key_type != KEY_TYPES[0]):
        parser.error("--partners cannot be combined with --keep, --bridges or --key-type")
    if unknown := [name for name in arguments.off if name not in (arguments.sites or ())]:
        parser.error(f"--off {unknown[0]}: list that site in --sites too")
    others = (arguments.once, arguments.keep, arguments.bridges, arguments.partners, arguments.json)
    if arguments.sites and (any(others) or arguments.key_type != KEY_TYPES[0]):
        parser.error("--sites can be combined only with --off")
    if arguments.keep is not None:
        with running_as_owner(arguments.keep, ("gateway-*",)) as owner:
            pass  # only checks the owner's rights
        if owner is not None:
            owner.become_for_good()  # for the demo's processes too
    return asyncio.run(_Dev(arguments).run())


class _Dev:
    """One run of `rmb-peer dev`: starts the network, traces a request, waits for a signal, and shuts down."""

    def __init__(self, arguments: argparse.Namespace) -> None:
        from rmb_peer.commands.demo.journey import Recorder
        from rmb_peer.commands.demo.network import Network
        from rmb_peer.commands.demo.partners import RELAYS

        self._arguments = arguments
        self._recorder = Recorder(relays=RELAYS) if arguments.partners else Recorder()
        self._following = False
        self._quiet = False
        self._signals = 0
        self._stop = asyncio.Event()
        self._network: Network = Network(self._on_log_line)
        self._crossing: BridgeDemoResult | None = None

    async def run(self) -> int:
        from rmb_peer.commands.demo.part import PartFailed
        from rmb_peer.embedded.folder import EmbeddedServerFailed
        from rmb_peer.protocol.errors import BadRequest, BadSecret
        from rmb_peer.runtime.processes.hangups import Terminal
        from rmb_peer.runtime.processes.signals import STOPPING

        loop = asyncio.get_running_loop()
        terminal = Terminal()
        for number in STOPPING:
            loop.add_signal_handler(number, without_copies(number, self._signalled))
        loop.add_signal_handler(signal.SIGHUP, lambda: self._signalled() if terminal.gone else None)
        try:
            if self._arguments.sites:
                return await self._run_sites()
            with self._folder() as folder:
                async with AsyncExitStack() as stack:
                    code = await self._run(stack, Path(folder))
                    self._quiet = True  # hide log lines during shutdown
                    return code
        except (PartFailed, EmbeddedServerFailed, BadRequest, BadSecret) as error:
            complain(PROG, str(error))
        except BrokenPipeError:
            raise  # a closed standard output, not a data directory error
        except OSError as error:
            complain(PROG, f"cannot use the data directory: {error}")
        return EXIT_FAILED

    async def _run_sites(self) -> int:
        from rmb_peer.commands.demo.sites import SiteNetwork
        from rmb_peer.runtime.concurrency.tasks import end_tasks

        async def serve(sites: SiteNetwork) -> None:
            self._quiet = True  # a relay that moves asks for the `join` that follows
            await sites.start(self._print)
            self._quiet = self._stop.is_set()
            self._print("\n".join(sites.summary()))
            await sites.watch(self._print)

        self._print("starting ...")
        async with AsyncExitStack() as stack:
            sites = SiteNetwork(stack, self._network, self._arguments.sites, self._arguments.off)
            serving = asyncio.create_task(serve(sites))
            stopped = asyncio.create_task(self._stop.wait())
            stack.push_async_callback(end_tasks, [stopped])
            await asyncio.wait({serving, stopped}, return_when=asyncio.FIRST_COMPLETED)
            self._quiet = True
            if serving.done():
                await serving
            await end_tasks([serving])
        return EXIT_OK

    async def _run(self, stack: AsyncExitStack, folder: Path) -> int:
        from rmb_peer.commands.demo.network import start_network
        from rmb_peer.commands.demo.partners import start_partners

        arguments = self._arguments
        self._print("starting ...")
        keep = arguments.keep is not None
        stopped = asyncio.create_task(self._stop.wait())
        if arguments.partners:
            starting = start_partners(stack, self._network, folder, pages=not arguments.once)
        else:
            starting = start_network(stack, self._network, folder, arguments.key_type, keep, pages=not arguments.once)
        start = asyncio.create_task(starting)
        tasks: list[asyncio.Task[Any]] = [stopped, start]
        try:
            await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
            if not start.done():
                return self._stopped_early()
            await start
            if arguments.bridges:
                await self._bridge(stack, folder)
            died = asyncio.create_task(self._network.first_death())
            work = asyncio.create_task(self._work(folder))
            tasks += [died, work]
            await asyncio.wait({stopped, died, work}, return_when=asyncio.FIRST_COMPLETED)
            if work.done():
                code = await work
                if code != EXIT_OK or arguments.once:
                    return code
                self._print("\nCtrl-C stops everything.")
                await asyncio.wait({stopped, died}, return_when=asyncio.FIRST_COMPLETED)
            elif stopped.done():
                return self._stopped_early()
            if not stopped.done():
                raise await died
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.wait(tasks)
        self._print("stopping ...")
        return EXIT_OK

    async def _bridge(self, stack: AsyncExitStack, folder: Path) -> None:
        from rmb_peer.commands.demo.bridges import bridge_sides
        from rmb_peer.commands.demo.part import PartFailed

        network = self._network
        try:
            self._crossing = await bridge_sides(stack, network, folder, network.relay_url, self._arguments.key_type)
        except TimeoutError:
            raise PartFailed("the message or the object was not replicated from one side to the other") from None

    def _stopped_early(self) -> int:
        if self._arguments.once:
            complain(PROG, "stopped before the message came back")
            return EXIT_FAILED
        return EXIT_OK

    async def _work(self, folder: Path) -> int:
        """Print the running processes, send a request, print its steps, and return the exit code."""
        from rmb_peer.commands.demo.examples import examples
        from rmb_peer.commands.demo.network import COMMAND
        from rmb_peer.commands.demo.partners import DESTINATION, operator_examples
        from rmb_peer.commands.demo.round_trip import round_trip

        network = self._network
        redis_url = network.redis_urls[0]
        partners = self._arguments.partners
        destination: int | str = DESTINATION if partners else network.twins[1]
        shown = examples(redis_url, destination, COMMAND)
        operated = operator_examples(folder) if partners else {}
        if not self._arguments.json:
            _print_parts(network.parts)
            if not self._arguments.once:
                _print_pages(network)
            called = destination if partners else f"twin {destination}"
            _print_examples(f"\nCall {called} from another terminal with any of these:", shown)
            if operated:
                _print_examples("Then act as the operator of its network:", operated)
            if self._crossing is not None:
                _print_crossing(self._crossing)
        self._following = True
        trip = await round_trip(redis_url, destination, COMMAND, self._recorder)
        again = trip
        if trip.problem is None:
            again = await round_trip(redis_url, destination, COMMAND, self._recorder)
        self._following = False
        if self._arguments.json:
            more = {"operator_examples": operated} if partners else self._crossed()
            print(json.dumps(_as_json(folder, network, shown, trip, again) | more), flush=True)
        else:
            _print_steps(trip)
            if again.problem is None:
                _print_again(again)
        trip = again
        if trip.problem is not None:
            complain(PROG, f"the message did not come back: {printable(trip.problem)}")
            return EXIT_FAILED
        return EXIT_OK

    def _crossed(self) -> dict[str, Any]:
        return {} if self._crossing is None else {"bridges": asdict(self._crossing)}

    def _on_log_line(self, line: "LogLine") -> None:
        """Handle a child's log line: record it while tracing a request, and print it if it is a warning or error."""
        if self._following:
            self._recorder.add(line)
        if not self._quiet and line.level not in ("trace", "debug", "info"):
            text = " ".join([line.event, *(f"{name}={value}" for name, value in line.fields.items())])
            complain(PROG, f"{line.part}: {printable(text if line.event else line.text)}")

    def _signalled(self) -> None:
        self._signals += 1
        self._quiet = True
        self._stop.set()
        if self._signals > 1:
            self._network.kill()

    @contextmanager
    def _folder(self) -> Iterator[Path]:
        if self._arguments.keep is not None:
            yield self._arguments.keep.resolve()
            return
        with tempfile.TemporaryDirectory(prefix="rmb-dev-", ignore_cleanup_errors=True) as name:
            yield Path(name).resolve()

    def _print(self, text: str) -> None:
        if not self._arguments.json:
            print(text, flush=True)


def _as_json(
    folder: Path, network: "Network", examples: dict[str, str], trip: "RoundTrip", again: "RoundTrip"
) -> dict[str, Any]:
    answer = None if trip.answer is None else one_line(trip.answer)
    return {
        "folder": str(folder),
        "parts": [asdict(part) for part in network.parts],
        "pages": network.pages,
        "status_token_file": str(network.token_file),
        "examples": examples,
        "ms": trip.ms,
        "steps": [asdict(step) for step in trip.steps],
        "again_ms": again.ms,
        "answer": answer,
        "problem": again.problem,
    }


def _print_parts(parts: "list[PartInfo]") -> None:
    rows = [
        (part.name, str(part.pid), part.address, "" if part.twin is None else str(part.twin), part.purpose)
        for part in parts
    ]
    print_table(("part", "pid", "address", "twin", "purpose"), rows)


def _print_pages(network: "Network") -> None:
    print(f"\nStatus pages (any user name; the password is in {network.token_file}):")
    for name, url in network.pages.items():
        print(f"  {url}  {name}")


def _print_examples(heading: str, examples: dict[str, str]) -> None:
    print(heading)
    for tool, text in examples.items():
        print(f"\n# {tool}\n{text}")
    print(flush=True)


def _print_crossing(crossing: "BridgeDemoResult") -> None:
    print("A message from NATS to NATS, step by step:")
    print_table(("ms", "what happens"), [(f"{ms:.1f}", printable(what)) for ms, what in crossing.steps], numbers=(0,))
    print(f"The next one, while the bridge waits for it: {crossing.again_ms:.1f} ms.")
    a, b = crossing.nats_urls
    print(f"Messages published on demo.> at {a} are replicated to the stream DEMO at {b}.")
    a, b = crossing.s3_urls
    print(f"An object in the bucket demo was replicated from {a} to {b} in {crossing.object_ms:.0f} ms.\n")
    heading = "The bridges' settings, with the S3 keys. Edit the entries in a file, and its bridge reloads them:"
    _print_examples(heading, {file: text.rstrip() for file, text in crossing.settings.items()})
    print("Show what the bridges are doing:")
    for file in crossing.settings:
        print(f"  rmb-peer bridge status --config {shlex.quote(file)}")
    print()


def _print_steps(trip: "RoundTrip") -> None:
    print("One message, step by step:")
    rows = [("-" if step.ms is None else f"{step.ms:.2f}", step.part, printable(step.what)) for step in trip.steps]
    print_table(("ms", "part", "what it does"), rows, numbers=(0,))
    print("(Each process logs just after its step, so adjacent times may be out of order.)")
    if trip.answer is not None:
        print(f"\nRound trip: {trip.ms:.1f} ms. Response: {one_line(trip.answer)}", flush=True)


def _print_again(trip: "RoundTrip") -> None:
    print(f"A second request, now that both sides know each other's keys: {trip.ms:.1f} ms.", flush=True)

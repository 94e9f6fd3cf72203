"""`python -m tests.faults`: real processes are killed while requests cross; exit code 0 when all promises held."""

import argparse
import asyncio
import fnmatch
import json
import secrets
import shutil
import sys
import tempfile
import textwrap
import time
from collections.abc import Collection
from dataclasses import asdict
from functools import partial
from pathlib import Path

from rmb_peer.runtime.display.tables import print_table
from tests.benchmarks.wan.link import obstacle
from tests.benchmarks.wan.profiles import PROFILES
from tests.faults.campaign import Campaign, Plan, Report, run
from tests.faults.failover import FailoverPlan, run_failovers
from tests.faults.injection import NAMES
from tests.faults.lifecycle.campaign import DATA_CHARS_MAX, LifecyclePlan, run_lifecycle
from tests.faults.lifecycle.model import Action, feasible, parse, written
from tests.faults.lifecycle.sequences import KINDS, generate
from tests.faults.mixed import MixedPlan, SetupFailed, run_mixed
from tests.faults.mixed_report import print_json, print_text
from tests.faults.operations.actions import ACTIONS
from tests.faults.operations.campaign import run_operations
from tests.faults.operations.world import OperationsPlan
from tests.faults.partners.campaign import PartnersPlan, run_partners
from tests.faults.parts import PROGRAMS
from tests.faults.route import Route, add_link_flag, route_over

EXAMPLES = """examples:
  python -m tests.faults
      1,000 requests, and durable messages, streams, cancellations and connections; 60 faults: about a minute
  python -m tests.faults --requests 20000 --faults 600
      several hundred kills: about ten minutes
  python -m tests.faults --seed 7 --json
      the same choices again, figures for a script
  python -m tests.faults --failover --faults 1000
      lagging replicas, Sentinel, standby gateways and two relay processes: about a quarter of an hour
  python -m tests.faults --duration 1800 --seed 1 --data run1
      all flows and all kinds of faults for 30 minutes; keeps the logs
  python -m tests.faults --duration 60 --kinds 'clock-*,kill' --programs other-venv/bin --plain
      some kinds of faults, against another release
  python -m tests.faults --duration 1800 --link mobile
      with delay, little bandwidth and packet loss between the sites
  python -m tests.faults --operations --duration 1800 --seed 1 --data run1
      planned failovers, restarts, full servers, stopped services and backlogs for 30 minutes
  python -m tests.faults --partners --duration 300 --seed 1 --data run1
      two networks across an ocean, with outages, restores, promotions, new keys and changes of what is shared
  python -m tests.faults --lifecycle --sequences 100 --seed 1 --data /tmp/run1
      random sequences of the manual's actions on two networks; a failure is shrunk to a short one

A third of the parts' lives is spent dead or paused when faults come faster than once in half a second; then little
crosses, and the campaign takes longer than the faults alone."""

PARTNERS_FLAGS = ("partners", "duration", "gap", "settle", "seed", "link", "data", "json")
LIFECYCLE_ONLY = ("sequences", "length", "skip", "replay", "jobs", "shrink")
LIFECYCLE_FLAGS = ("lifecycle", *LIFECYCLE_ONLY, "settle", "seed", "programs", "data", "json")


def _matching(names: Collection[str], text: str) -> tuple[str, ...]:
    for pattern in text.split(","):
        if not fnmatch.filter(names, pattern):
            raise argparse.ArgumentTypeError(f"no fault matches {pattern!r}: --help lists them")
    return tuple(name for pattern in text.split(",") for name in fnmatch.filter(names, pattern))


def _listed(title: str, names: Collection[str]) -> str:
    return textwrap.fill(f"{title}: {', '.join(names)}", 116, break_on_hyphens=False)


def _programs(text: str) -> Path:
    for name in ("rmb-peer", "rmb-relay", "px"):
        if not (Path(text) / name).is_file():
            raise argparse.ArgumentTypeError(f"cannot find {Path(text) / name}: give the bin directory of a release")
    return Path(text).absolute()


def _sequence(text: str) -> list[Action]:
    actions = parse(text)
    for end in range(1, len(actions) + 1):
        if feasible(actions[:end]) != actions[:end]:
            raise argparse.ArgumentTypeError(f"action {end} is unknown or not possible: {written([actions[end - 1]])}")
    return actions


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog="python -m tests.faults",
        description="Kills, pauses and cuts off gateways, relays, Valkeys and services while requests, durable "
        "messages,\nstreams, cancellations and TCP connections cross.\n"
        "With --duration it carries plain and durable requests, a topic and an ordered list,\n"
        "moves clocks and rolls stores back.",
        epilog=f"{EXAMPLES}\n\n{_listed('kinds of faults', NAMES)}\n\n{_listed('actions', ACTIONS)}\n\n"
        + _listed("actions of --lifecycle", KINDS),
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    add = parser.add_argument
    add(
        "--gap",
        type=float,
        metavar="SECONDS",
        help="mean time between two faults (default: 0.8; 4 with --duration; 0.3 in each place with --failover)",
    )
    add("--seed", type=int, help="of the choices of part, fault and instant (default: a new one)")
    add(
        "--workers",
        type=int,
        default=0,
        metavar="N",
        help="processes for signatures that each gateway has; then they speak format 1 (default: %(default)s)",
    )
    add("--programs", type=_programs, default=PROGRAMS, metavar="DIRECTORY", help="with rmb-peer, rmb-relay and px")
    add("--plain", action="store_true", help="none of the traffic that an earlier release lacks")
    add_link_flag(parser)
    add("--data", type=Path, metavar="DIRECTORY", help="keep what the parts wrote here")
    add("--json", action="store_true", help="the figures as JSON")
    add = parser.add_argument_group("requests, durable messages, streams and cancellations").add_argument
    add("--requests", type=int, metavar="N", help="in all (default: 1000)")
    add("--faults", type=int, metavar="N", help="in all (default: 60)")
    add("--failover", action="store_true", help="with lagging replicas, Sentinel, standbys and two relay processes")
    add("--no-wait", action="store_true", help="with --failover: leave out --redis-replicas, to see the campaign fail")
    add = parser.add_argument_group("requests, a topic and an ordered list").add_argument
    kinds = partial(_matching, NAMES)
    add("--duration", type=float, metavar="SECONDS", help="of the faults")
    add("--kinds", type=kinds, metavar="NAME,...", help="of faults; names or patterns with * (default: all)")
    add("--without", type=kinds, metavar="NAME,...", help="kinds of faults to leave out")
    add("--pause", type=float, metavar="SECONDS", help="of the subscriber (default: 150, or 80%% of the duration)")
    add("--settle", type=float, metavar="SECONDS", help="longest wait for messages at the end (default: 120)")
    add = parser.add_argument_group("operator actions and exhausted resources").add_argument
    add("--operations", action="store_true", help="each action once, or in rounds for --duration; also takes --settle")
    add("--actions", type=partial(_matching, ACTIONS), metavar="NAME,...", help="names or patterns (default: all)")
    add("--backlog", type=int, metavar="N", help="messages that expire together (default: 50000)")
    add = parser.add_argument_group("two networks").add_argument
    add("--partners", action="store_true", help="each fault once, or in rounds for --duration; --link is ocean")
    add = parser.add_argument_group("sequences of operator actions on two networks").add_argument
    add("--lifecycle", action="store_true", help="compare the networks with a model; also takes --settle")
    add("--sequences", type=int, metavar="N", help="each has the next seed (default: 8)")
    add("--length", type=int, metavar="N", help="actions in a sequence, not counting outages (default: 12)")
    add("--skip", type=partial(_matching, KINDS), metavar="NAME,...", help="actions that are not drawn")
    add("--replay", type=_sequence, action="append", metavar="ACTIONS", help="run this sequence instead; repeatable")
    add("--jobs", type=int, metavar="N", help="sequences that run at once (default: 8)")
    add("--shrink", type=int, metavar="N", help="most runs to shrink each kind of violation (default: 40; replay: 0)")
    return parser


def main(words: list[str] | None = None) -> int:
    """Run one campaign: 0 when every promise held, 1 otherwise, 2 for wrong arguments, 3 if it could not start."""
    parser = _parser()
    arguments = parser.parse_args(words)
    mixed = arguments.duration is not None
    for name, value in vars(arguments).items():
        for campaign, flags in (("partners", PARTNERS_FLAGS), ("lifecycle", LIFECYCLE_FLAGS)):
            if getattr(arguments, campaign) and name not in flags and value != parser.get_default(name):
                parser.error(f"--{name.replace('_', '-')} cannot be combined with --{campaign}")
        if name in LIFECYCLE_ONLY and value is not None and not arguments.lifecycle:
            parser.error(f"--{name} needs --lifecycle")
    if arguments.partners:
        if obstacle():
            print(f"the campaign was skipped: {obstacle()}", file=sys.stderr)
            return 3
        arguments.link = arguments.link or PROFILES["ocean"]
    elif arguments.operations:
        for name in ("requests", "faults", "kinds", "without", "pause", "gap", "link", "workers", "plain", "failover"):
            if getattr(arguments, name):
                parser.error(f"--{name} cannot be combined with --operations")
    elif not arguments.lifecycle:
        for name in ("actions", "backlog"):
            if getattr(arguments, name) is not None:
                parser.error(f"--{name} needs --operations")
        for name in ("requests", "faults") if mixed else ("kinds", "without", "pause", "settle"):
            if getattr(arguments, name) is not None:
                parser.error(f"--{name} {'cannot be combined with' if mixed else 'needs'} --duration")
    for name in ("duration", "requests", "link", "workers") if arguments.failover else ():
        if getattr(arguments, name):
            parser.error(f"--{name} cannot be combined with --failover")
    if arguments.no_wait and not arguments.failover:
        parser.error("--no-wait needs --failover")
    for name, least in (("requests", 2), ("faults", 0), ("workers", 0), ("backlog", 1), ("shrink", 0)):
        if (value := getattr(arguments, name)) is not None and value < least:
            parser.error(f"--{name} must be at least {least}")
    for name in ("gap", "duration", "pause", "settle", "sequences", "length", "jobs"):
        if (value := getattr(arguments, name)) is not None and not value > 0:
            parser.error(f"--{name} must be above 0")
    needs_new_data = mixed or arguments.failover or arguments.operations or arguments.partners or arguments.lifecycle
    if needs_new_data and arguments.data is not None and arguments.data.exists():
        parser.error(f"{arguments.data} exists: for this campaign, --data needs a new directory")
    seed = secrets.randbits(32) if arguments.seed is None else arguments.seed
    with tempfile.TemporaryDirectory(prefix="rmb-faults-") as temporary, route_over(arguments.link) as route:
        data = (arguments.data or Path(temporary)).absolute()
        if arguments.lifecycle and len(str(data.resolve())) > DATA_CHARS_MAX:
            parser.error(f"{data} is too long for Unix sockets: give --data at most {DATA_CHARS_MAX} characters")
        data.mkdir(parents=True, exist_ok=True)
        if arguments.lifecycle:
            return _run_lifecycle(arguments, seed, data)
        if arguments.failover:
            return _run_failovers(arguments, seed, data)
        if arguments.operations:
            return _run_operations(arguments, seed, data)
        if arguments.partners:
            return _run_partners(arguments, seed, data, route)
        return (_run_mixed if mixed else _run_requests)(arguments, seed, data, route)


def _run_requests(arguments: argparse.Namespace, seed: int, data: Path, route: Route) -> int:
    faults = 60 if arguments.faults is None else arguments.faults
    plan = Plan(
        arguments.requests or 1000, faults, arguments.gap or 0.8, seed, arguments.workers, arguments.programs, route,
        extensions=not arguments.plain,
    )  # fmt: skip
    begin_s = time.monotonic()
    report = asyncio.run(run(plan, data, _progress(plan)))
    took_s = time.monotonic() - begin_s
    if arguments.json:
        print(json.dumps(_figures(plan, report, took_s)))
    else:
        _tell(plan, report, took_s)
    return 0 if report.good else 1


def _run_failovers(arguments: argparse.Namespace, seed: int, data: Path) -> int:
    faults = 60 if arguments.faults is None else arguments.faults
    plan = FailoverPlan(
        0, faults, arguments.gap or 0.3, seed, programs=arguments.programs, extensions=not arguments.plain,
        waits=not arguments.no_wait,
    )  # fmt: skip
    print(f"seed {seed}; follow the faults in {data / 'all.log'}", file=sys.stderr)
    begin_s, good = time.monotonic(), False
    try:
        report = asyncio.run(run_failovers(plan, data, lambda text: print(text, file=sys.stderr)))
        took_s, good = time.monotonic() - begin_s, report.good
        (data / "report.json").write_text(json.dumps(_figures(plan, report, took_s), indent=1))
    finally:
        if not good:
            kept = arguments.data or shutil.copytree(data, tempfile.mkdtemp(prefix="rmb-failed-"), dirs_exist_ok=True)
            print(f"the logs and the report are in {kept}", file=sys.stderr)
    if arguments.json:
        print(json.dumps(_figures(plan, report, took_s)))
    else:
        _tell(plan, report, took_s)
    return 0 if good else 1


def _run_mixed(arguments: argparse.Namespace, seed: int, data: Path, route: Route) -> int:
    kinds = [name for name in arguments.kinds or NAMES if name not in (arguments.without or ())]
    times = {f"{name}_s": value for name in ("gap", "pause", "settle") if (value := getattr(arguments, name))}
    plan = MixedPlan(
        seed, arguments.duration, kinds, programs=arguments.programs, workers=arguments.workers, route=route,
        durable=not arguments.plain, **times,
    )  # fmt: skip
    return _judged(run_mixed, plan, data, arguments.json)


def _run_operations(arguments: argparse.Namespace, seed: int, data: Path) -> int:
    given = {"duration_s": arguments.duration, "settle_s": arguments.settle, "backlog": arguments.backlog}
    options = {name: value for name, value in given.items() if value}
    plan = OperationsPlan(seed, arguments.actions or tuple(ACTIONS), arguments.programs, **options)
    return _judged(run_operations, plan, data, arguments.json)


def _run_partners(arguments: argparse.Namespace, seed: int, data: Path, route: Route) -> int:
    times = {f"{name}_s": value for name in ("duration", "gap", "settle") if (value := getattr(arguments, name))}
    return _judged(run_partners, PartnersPlan(seed, route, **times), data, arguments.json)


def _run_lifecycle(arguments: argparse.Namespace, seed: int, data: Path) -> int:
    options = {name: value for name in ("jobs", "settle", "shrink") if (value := getattr(arguments, name)) is not None}
    if arguments.replay:
        sequences = {f"replay-{number}": actions for number, actions in enumerate(arguments.replay, 1)}
        options.setdefault("shrink", 0)
    else:
        kinds, seeds = set(KINDS) - set(arguments.skip or ()), range(seed, seed + (arguments.sequences or 8))
        sequences = {f"seed-{one}": generate(one, arguments.length or 12, kinds) for one in seeds}
    print(f"follow the commands in {data}/*/commands.log", file=sys.stderr)
    return run_lifecycle(LifecyclePlan(sequences, arguments.programs, **options), data, arguments.json)


def _judged(campaign, plan: MixedPlan | OperationsPlan | PartnersPlan, data: Path, as_json: bool) -> int:
    print(f"seed {plan.seed}; follow the faults in {data / 'timeline.log'}", file=sys.stderr)
    try:
        result, faults = asyncio.run(campaign(plan, data))
    except SetupFailed as error:
        print(f"the campaign could not start: {error}", file=sys.stderr)
        return 3
    (print_json if as_json else print_text)(plan, result, faults)
    return 1 if result.violations else 0


def _progress(plan: Plan):  # type: ignore[no-untyped-def]  # rich is imported only where it is shown
    if not sys.stderr.isatty():
        return lambda campaign: None
    from rich.console import Console
    from rich.progress import BarColumn, MofNCompleteColumn, Progress, TextColumn, TimeElapsedColumn

    bar = Progress(
        TextColumn("{task.description}"),
        BarColumn(),
        MofNCompleteColumn(),
        TimeElapsedColumn(),
        console=Console(stderr=True),
    )
    faults = bar.add_task("faults", total=plan.faults)
    ended = bar.add_task("requests ended", total=plan.requests // 2 * 2)
    bar.start()

    def show(campaign: Campaign) -> None:
        bar.update(faults, completed=campaign.struck)
        bar.update(ended, completed=campaign.ended)
        if campaign.ended >= plan.requests // 2 * 2:
            bar.refresh()
            bar.stop()

    return show


def _figures(plan: Plan, report: Report, took_s: float) -> dict[str, object]:
    verdict = report.verdict
    return {
        "good": report.good,
        "seed": plan.seed,
        "seconds": round(took_s, 1),
        "sent": verdict.sent,
        "answered": verdict.answered,
        "errors_by_code": verdict.errors,
        "lost": len(verdict.lost),
        "ended_twice": len(verdict.ended_twice),
        "wrong": len(verdict.wrong),
        "delivered_twice": len(verdict.delivered_twice),
        "kills": report.kills,
        "faults": report.faults,
        "left_over": report.left_over,
        "events": report.events,
        "problems": len(report.problems),
        "extensions": report.extensions.counts,
        "extension_violations": sum(map(len, report.extensions.violations.values())),
        "details": {} if report.good else asdict(report),
    }


def _tell(plan: Plan, report: Report, took_s: float) -> None:
    figures = _figures(plan, report, took_s)
    rows = [[name.replace("_", " "), str(value)] for name, value in figures.items() if not isinstance(value, dict)]
    rows += [[name, str(count)] for name, count in (report.extensions.counts | report.events).items()]
    print_table(["figure", "value"], rows)
    print()
    print_table(["fault", "count"], [[name, str(count)] for name, count in report.faults.items()], numbers={1})
    if not report.good:
        print(json.dumps(figures["details"], indent=1))


if __name__ == "__main__":
    raise SystemExit(main())

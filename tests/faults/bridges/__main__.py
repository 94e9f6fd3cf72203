"""`python -m tests.faults.bridges`: faults hit two bridges and their servers while streams and a bucket are copied."""

import argparse
import json
import secrets
import shutil
import signal
import sys
import sysconfig
import tempfile
import textwrap
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import asdict, replace
from fnmatch import fnmatchcase
from functools import partial
from pathlib import Path

from rich.console import Console
from rich.progress import BarColumn, Progress, TextColumn, TimeElapsedColumn

from rmb_peer.runtime.display.tables import print_table
from tests.faults.bridges.campaign import Campaign, Plan, Report
from tests.faults.bridges.catalog import NAMES, TRACKS
from tests.faults.bridges.processes import SetupFailed
from tests.faults.route import add_link_flag, route_over

SCRIPTS = Path(sysconfig.get_path("scripts"))
VIOLATIONS_SHOWN = 30
EPILOG = f"""faults:
{textwrap.fill(", ".join(NAMES), 100, initial_indent="  ", subsequent_indent="  ", break_on_hyphens=False)}

examples:
  python -m tests.faults.bridges --duration 1800 --seed 1
  python -m tests.faults.bridges --duration 1800 --link mobile
  python -m tests.faults.bridges --faults 'kill-*,odd-traffic' --data run1
  python -m tests.faults.bridges --programs other-venv/bin --faults restore-origin-stream

exit codes: 0 no violation, 1 violations, 2 wrong arguments, 3 the campaign could not run, 130 interrupted"""


def _program(text: str) -> Path:
    found = shutil.which(text, path=SCRIPTS) or shutil.which(text)
    if found is None:
        raise argparse.ArgumentTypeError(f"cannot find the program {text}: install it or give its path")
    return Path(found).absolute()


def _programs(text: str) -> Path:
    for name in ("rmb-peer", "rmb-relay"):
        _program(str(Path(text).absolute() / name))
    return Path(text).absolute()


def _selected(kind: str, names: tuple[str, ...], text: str) -> tuple[str, ...]:
    patterns = text.split(",")
    for pattern in patterns:
        if not any(fnmatchcase(name, pattern) for name in names):
            raise argparse.ArgumentTypeError(f"no {kind} matches {pattern!r}: --help lists them")
    return tuple(name for name in names if any(fnmatchcase(name, pattern) for pattern in patterns))


_faults = partial(_selected, "fault", NAMES)
_flows = partial(_selected, "flow", tuple(TRACKS))


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog="python -m tests.faults.bridges",
        description="Injects faults into two bridges, their relay and their NATS and S3 servers, all on this machine.\n"
        "Checks that the target ends up complete, and that the status is not healthy while it stays behind.",
        epilog=EPILOG,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    add = parser.add_argument
    add("--seed", type=int, help="of traffic and faults (default: a new one)")
    add("--duration", type=float, default=300, metavar="SECONDS", help="of the faults (default: %(default)s)")
    add("--settle", type=float, default=90, metavar="SECONDS", help="to catch up afterwards (default: %(default)s)")
    add("--faults", type=_faults, default=NAMES, metavar="NAME,...", help="names or patterns with * (default: all)")
    add("--without", type=_faults, default=(), metavar="NAME,...", help="faults to leave out")
    add("--flows", type=_flows, default="*", metavar="NAME,...", help=f"of {', '.join(TRACKS)} (default: all)")
    add("--programs", type=_programs, default=str(SCRIPTS), metavar="DIRECTORY", help="with rmb-peer and rmb-relay")
    add("--nats-server", type=_program, default="nats-server", metavar="PROGRAM", help="(default: %(default)s)")
    add("--minio", type=_program, metavar="PROGRAM", help="use this MinIO instead of SeaweedFS")
    add_link_flag(parser)
    add("--data", type=Path, metavar="DIRECTORY", help="keep data, logs and timeline.log in this new directory")
    add("--json", action="store_true", help="print the result as JSON")
    return parser


def main(words: list[str] | None = None) -> int:
    """Run one campaign and return the exit code."""
    parser = _parser()
    arguments = parser.parse_args(words)
    if not (arguments.duration > 0 and arguments.settle > 0):
        parser.error("--duration and --settle must be above 0")
    if arguments.data is not None and arguments.data.exists():
        parser.error(f"{arguments.data} exists: --data needs a new directory")
    try:
        s3_server = arguments.minio or _program("weed")
    except argparse.ArgumentTypeError as error:
        parser.error(str(error))
    plan = Plan(
        secrets.randbits(32) if arguments.seed is None else arguments.seed,
        arguments.duration,
        arguments.programs,
        arguments.nats_server,
        s3_server,
        arguments.minio is not None,
        tuple(name for name in arguments.faults if name not in arguments.without),
        arguments.settle,
        arguments.flows,
    )
    try:
        with (
            tempfile.TemporaryDirectory(prefix="rmb-bridge-faults-") as temporary,
            route_over(arguments.link) as route,
            _progress(plan) as show,
        ):
            directory = (arguments.data or Path(temporary)).absolute()
            directory.mkdir(parents=True, exist_ok=True)
            report = Campaign(replace(plan, route=route), directory, show).run()
    except (SetupFailed, OSError) as error:
        print(f"the campaign with seed {plan.seed} could not run: {error}", file=sys.stderr)
        return 3
    except KeyboardInterrupt:
        return 130
    if arguments.json:
        result = {"passed": not report.violations, "seed": plan.seed, "duration_s": plan.duration_s}
        print(json.dumps(result | vars(report) | {"violations": [asdict(one) for one in report.violations]}))
    else:
        _print(plan, report)
    return 1 if report.violations else 0


@contextmanager
def _progress(plan: Plan) -> Iterator[Callable[[Campaign], None]]:
    """A bar on a terminal; elsewhere a line for each phase and each minute. Violations are printed at once."""
    columns = (BarColumn(), TimeElapsedColumn(), TextColumn("{task.description}"))
    bar = Progress(*columns, console=Console(stderr=True), auto_refresh=False, disable=not sys.stderr.isatty())
    task, printed = bar.add_task("", total=plan.duration_s), set()

    def show(campaign: Campaign) -> None:
        elapsed_s = 0 if campaign.phase == "starting" else campaign.now_s()
        text = (
            f"seed {plan.seed}, {campaign.phase}: {sum(list(campaign.report.faults.values()))} faults, "
            f"{sum(len(flow.checker.missing) for flow in campaign.flows)} missing, "
            f"{sum(len(flow.checker.violations) for flow in campaign.flows)} violations"
        )
        for one in [one for flow in campaign.flows for one in flow.checker.violations if one not in printed]:
            printed.add(one)
            print(f"{one.at_s:5.0f} s  VIOLATION in {one.flow}, {one.kind}: {one.detail}", file=sys.stderr)
        bar.update(task, completed=elapsed_s, description=text, refresh=True)
        if bar.disable and (campaign.phase, elapsed_s // 60) not in printed:
            printed.add((campaign.phase, elapsed_s // 60))
            print(f"{elapsed_s:5.0f} s  {text}", file=sys.stderr)

    with bar:
        yield show


def _print(plan: Plan, report: Report) -> None:
    rows = [[name, str(count), str(report.long_faults[name])] for name, count in sorted(report.faults.items())]
    print_table(["fault", "count", "long"], rows, numbers={1, 2})
    print()
    heads = ["flow", "written", "at origin", "at target", "in trash", "skipped", "samples over 30 s behind"]
    rows = [[name, *map(str, figures.values())] for name, figures in report.flows.items()]
    print_table(heads, rows, numbers=range(1, len(heads)))
    print()
    if report.commands:
        print("operator commands: " + ", ".join(f"{count} {name}" for name, count in report.commands.items()))
    if report.violations:
        violations = sorted(report.violations, key=lambda one: one.at_s)[:VIOLATIONS_SHOWN]
        rows = [[f"{one.at_s:.0f}", one.flow, one.kind, one.detail] for one in violations]
        print_table(["second", "flow", "violation", "detail"], rows, numbers={0})
    verdict = f"FAILED with {len(report.violations)} violations" if report.violations else "passed"
    print(f"{verdict}: seed {plan.seed}, {report.faults.total()} faults in {plan.duration_s:g} s")


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    raise SystemExit(main())

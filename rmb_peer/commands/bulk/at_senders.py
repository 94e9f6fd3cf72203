"""The part of `dead retry` that has the senders of failed messages resend them, and prints the outcomes."""

import argparse
import time
from collections import Counter, defaultdict
from collections.abc import Sequence
from typing import Any

from rmb_peer.commands.bulk.selection import selection_of
from rmb_peer.commands.shared.command_line import EXIT_FAILED, EXIT_OK, complain
from rmb_peer.commands.shared.store import is_confirmed, print_json
from rmb_peer.durable.resending.failures import LEFT, Failures, ask, outcomes_text
from rmb_peer.inspection.durable_messages import site_text
from rmb_peer.inspection.store_reader import StoreReader
from rmb_peer.runtime.display.tables import print_table

POLL_S = 0.1


def failures_until(store: StoreReader, until: str | None) -> list[Failures]:
    """Return the recorded failures up to the argument of `--until`."""
    return store.failures.read(int(until.partition("-")[0]) if until else None)


def ask_senders(prog: str, store: StoreReader, arguments: argparse.Namespace) -> tuple[list[dict[str, Any]], bool]:
    """Ask, and wait for the answers until `--timeout`. Return the outcome at each site, and whether all is well."""
    names = store.site_names()
    selection = selection_of(arguments, names)
    by_twin = defaultdict[int, list[Failures]](list)

    def selected(until: str | None) -> list[Failures]:
        found = failures_until(store, until)
        return [one for one in found if selection.has_site(str(one.twin)) and selection.has_command(one.command)]

    for one in (older := selected(arguments.until)):
        by_twin[one.twin].append(one)
    newer = sum(one.messages for one in selected(None)) - sum(one.messages for one in older) if arguments.until else 0
    is_safe = True
    if by_twin and not arguments.dry_run:
        for twin, chosen in by_twin.items():
            ask(store, twin, chosen)
        is_safe = is_confirmed(prog, store, arguments.redis)
        end_s = time.monotonic() + arguments.timeout * store.gateway_state()["running"]
        while time.monotonic() < end_s and any(store.failures.progress(twin).asked for twin in by_twin):
            time.sleep(POLL_S)
    sites = [_site(store, site_text(twin, names), chosen, arguments.dry_run) for twin, chosen in by_twin.items()]
    sites.sort(key=lambda site: site["site"])
    if newer > 0:
        complain(prog, f"failures after --until were not asked for: {newer}")
    return sites, is_safe and not any(site["left"] for site in sites)


def retry_at_senders(prog: str, store: StoreReader, arguments: argparse.Namespace) -> int:
    """Run `--at-senders`, and return the exit code."""
    if hint := selection_of(arguments, store.site_names()).hint:
        complain(prog, hint)
        return EXIT_FAILED
    sites, is_well = ask_senders(prog, store, arguments)
    if arguments.json:
        print_json({"sites": sites, **({"dry_run": True} if arguments.dry_run else {})})
    elif sites:
        print_sites(store, sites, arguments.dry_run)
    else:
        print("no failed messages match, so no site was asked")
    return EXIT_OK if is_well else EXIT_FAILED


def _site(store: StoreReader, name: str, chosen: Sequence[Failures], is_dry_run: bool) -> dict[str, Any]:
    failed = sum(one.messages for one in chosen)
    counts = Counter[str]()
    waiting = 0
    if not is_dry_run:
        asked, outcomes = store.failures.progress(chosen[0].twin)
        waiting = min(asked, failed)
        for one in chosen:
            counts.update(outcomes.get(one.command, ()))
    return {
        "site": name,
        "twin": chosen[0].twin,
        "failed": failed,
        "resent": counts["RESENT"],
        "gone": counts["GONE"],
        "left": {outcome.lower(): counts[outcome] for outcome in LEFT if counts[outcome]},
        "waiting": waiting,
    }


def print_sites(store: StoreReader, sites: Sequence[dict[str, Any]], is_dry_run: bool) -> None:
    """Print the outcomes of `ask_senders`."""
    if is_dry_run:
        print_table(("site", "would be asked for"), [(one["site"], str(one["failed"])) for one in sites], numbers={1})
        return
    rows = []
    for site in sites:
        counts = {"GONE": site["gone"]} | {outcome.upper(): count for outcome, count in site["left"].items()}
        notes = outcomes_text(counts), f"{site['waiting']} asked, no answer yet" * bool(site["waiting"])
        rows.append((site["site"], str(site["failed"]), str(site["resent"]), "; ".join(filter(None, notes)) or "-"))
    print_table(("site", "failed", "resent", "others"), rows, numbers={1, 2})
    if left := [site["site"] for site in sites if site["left"]]:
        print(f"\nAsk the operator of {', '.join(left)} to read `rmb-peer status` there, and to decide on the others.")
    if any(site["waiting"] for site in sites):
        is_running = store.gateway_state()["running"]
        when = "The gateway keeps asking, also a closed site" if is_running else "Start the gateway, which then asks"
        print(f"\n{when}. The request stays in force; `rmb-peer status` and the log show its outcome.")

"""`dead retry`, by id or with `--all`."""

import argparse
from collections import Counter

from rmb_peer.commands.bulk.at_senders import ask_senders, print_sites
from rmb_peer.commands.bulk.chosen import carry_out, chosen_letters
from rmb_peer.commands.shared.command_line import EXIT_FAILED, EXIT_OK, complain
from rmb_peer.commands.shared.store import print_json
from rmb_peer.durable.endings import Ending
from rmb_peer.durable.letters.versions import RejectedReplacements
from rmb_peer.durable.resending.retry import NOT_FAILURES, OUTDATED, Retry
from rmb_peer.inspection.dead_offers import Left, left_by_repair
from rmb_peer.inspection.store_reader import StoreReader
from rmb_peer.queues.dead.dead_totals import FAILED_FIELD
from rmb_peer.runtime.display.printable import printable

COMPLAINTS_MAX = 10
"""Number of letters that were not retried for which the reason is printed."""

_LEFT_TEXTS: dict[Left, str] = {
    "may be done": "that may be done; --may-be-done resends them, which can do their work twice",
    "given up": "that you have acknowledged; name their ids to resend them",
    "needs its id": "that were rejected, cancelled or kept out by a key; read `dead show ID` before you name their ids",
}


def retry_letters(prog: str, store: StoreReader, arguments: argparse.Namespace) -> int:
    """Retry the selected letters, and return the exit code. The *repair* is `--all` without `--ending`."""
    missing: list[str] = []
    left = Counter[Left]()
    stayed = 0
    has_failed = False

    def on_stay(name: str, reason: str) -> None:
        nonlocal stayed, has_failed
        stayed += 1
        has_failed |= reason not in NOT_FAILURES
        if stayed <= COMPLAINTS_MAX:
            complain(prog, f"{name} was not retried: {printable(reason)}")

    retry = Retry(store, arguments.timeout if arguments.all else 0.0, on_stay)
    replacements = RejectedReplacements(store.letters() if arguments.all else (), store.site_names())
    restored = arguments.restored or not arguments.all
    is_repair = arguments.all and not arguments.ending
    acknowledged = store.dead_totals().text(FAILED_FIELD)
    for letter in chosen_letters(prog, store, arguments, missing, "reading"):
        kind = left_by_repair(letter, acknowledged) if is_repair else None
        is_copy_wanted = letter.ending is Ending.SECOND_COPY and (arguments.take_over or arguments.any_sender)
        if kind and not is_copy_wanted and not (kind == "may be done" and arguments.may_be_done):
            left[kind] += 1
        elif replacements.outdates(letter):
            on_stay(letter.id, OUTDATED)
        else:
            retry.add(letter, any_sender=arguments.any_sender, restored=restored, take_over=arguments.take_over)
    ids = retry.ids() if arguments.dry_run else retry.run()
    result, is_safe = carry_out(prog, store, arguments, "retried", ids, len(retry))
    if stayed > COMPLAINTS_MAX:
        complain(prog, f"{stayed} letters were not retried, and remain dead letters")
    sites, is_well = ask_senders(prog, store, arguments) if is_repair and not arguments.kind else ([], True)
    if arguments.json:
        print_json(result | ({"left": left} if left else {}) | ({"sites": sites} if sites else {}))
    else:
        for kind, count in left.items():
            print(f"left: {count} {_LEFT_TEXTS[kind]}")
        if sites:
            print("\nThe senders of the messages that handlers here have failed:")
            print_sites(store, sites, arguments.dry_run)
    return EXIT_OK if is_safe and is_well and not (missing or has_failed) else EXIT_FAILED

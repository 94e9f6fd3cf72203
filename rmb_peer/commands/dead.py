"""`rmb-peer dead`: lists, shows, retries and purges dead letters (messages that could not be delivered)."""

import argparse
import base64
import re
import sys
from itertools import chain, islice
from typing import TYPE_CHECKING, Any

from rmb_peer.commands.bulk.selection import add_selection_flags
from rmb_peer.commands.shared.command_line import EXIT_FAILED, EXIT_OK, add_action, complain, make_parser, print_fields
from rmb_peer.commands.shared.payload_text import as_text, json_field, one_line
from rmb_peer.commands.shared.store import EXIT_NO_STORE, add_store_flags, is_confirmed, print_json, with_store
from rmb_peer.durable.endings import Ending
from rmb_peer.runtime.configuration.quantities import read_duration
from rmb_peer.runtime.configuration.settings import flag_type
from rmb_peer.runtime.display.durations import span_text
from rmb_peer.runtime.display.error_text import abridged, without_wire_prefix
from rmb_peer.runtime.display.printable import printable
from rmb_peer.runtime.display.tables import print_table

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from rmb_peer.durable.letters.letter import Letter
    from rmb_peer.inspection.store_reader import StoreReader

PROG = "rmb-peer dead"

REASON_CHARS = 80
"""Maximum characters of a dead letter's reason in the table that `rmb-peer dead` prints.

Longer reasons are truncated; `dead show` prints them in full.
"""

TIMEOUT_S_DEFAULT = 10.0

TABLE_ROWS_MAX = 1000
"""Rows up to which the list is a table. A longer one is printed line by line, so that it needs little memory."""

ACKNOWLEDGED = (
    "failed",
    "handler",
    "dropped",
    "rollback",
    "count-limit",
    "bytes-limit",
    "durable-limit",
    "copies-limit",
)
"""The choices of `acknowledge --only`."""

_ENDINGS = [ending.value.label for ending in Ending if ending.value.letter_at]

_EPILOG = f"""\
examples:
  rmb-peer dead list
  rmb-peer dead list --no-group --site lisbon --command orders.new
  rmb-peer dead list --kind request --json | jq -r .reason | sort | uniq -c
  rmb-peer dead list --site lisbon --count
  rmb-peer dead show 1760000000000-0
  rmb-peer dead retry --all
  rmb-peer dead retry --all --site lisbon --command orders.new --may-be-done
  rmb-peer dead retry --all --kind response
  rmb-peer dead retry 1760000000000-0
  rmb-peer dead purge --older-than 604800
  rmb-peer dead purge --all --command ping --dry-run
  rmb-peer dead purge --all
  rmb-peer dead acknowledge
  test -z "$(rmb-peer dead list --json)" || echo "something could not be delivered" | mail -s rmb root

A dead letter is a local program's request or response, a received message that its list could not accept, work
that no worker could finish, or a corrupt record of the gateway. Those of durable messages get the room that these
messages had (--durable-bytes-max of the gateway). Of the others the newest 10,000 are kept; see also --dead-age and
--dead-bytes. `status` lists failed durable messages, near limits and dropped letters until you acknowledge them.
A letter keeps its message's file on the disk, until it is purged or dropped, or its retry has succeeded.

retry atomically moves a dead letter back to its source or target list. A request gets a new id, and its `now` and
`exp` still apply. A message from another gateway that could not be verified cannot be retried: its
sender has to send it again. Durable messages are retried in their original order. With --all, retry waits for room in
lists and quotas; letters that get none stay.

The work of a durable message is not run, failed, or may be done. retry --all resends the first two kinds, unless you
have acknowledged them; --may-be-done adds the third. The others need their id, or --ending; show and list --wide have
a message's ending. A received message stays if another one has taken its idempotency key.
A message stays, too, while its cancellation by key or a superseding message waits here. So does the copy of a
message that its sender can retry, unless you add --take-over. With --all, so does a message whose later replacement
got error 409. None of these three changes the exit code.

If a handler here has failed one-way messages, retry --all also asks their senders to retry their letters, and prints
what each has done. A site that is offline gets the request when it returns. --at-senders does only that.

When a site is removed or no longer shared, its unfinished requests become dead letters. retry leaves them, unless you
add --any-sender. After a restore, retry --all leaves earlier messages, which may have run, unless you add --restored.

exit codes:
  0  done
  1  a dead letter or site is unknown, a letter could not be requeued, or too few Redis replicas confirmed the change;
     or the mark of --seen is outdated; or a sender has left messages to its operator
  2  wrong usage
  {EXIT_NO_STORE}  Redis cannot be used
"""


def build_parser() -> argparse.ArgumentParser:
    """Build the argument parser of `rmb-peer dead`."""
    parser = make_parser(PROG, "Manage dead letters: messages that could not be delivered.", _EPILOG)
    actions = parser.add_subparsers(dest="action", required=True, metavar="list|show|retry|purge|acknowledge")
    for name, text in (
        ("list", "list dead letters: in groups, the largest first, or singly, the oldest first"),
        ("show", "show a dead letter with its content"),
        ("retry", "requeue dead letters"),
        ("purge", "delete dead letters"),
        ("acknowledge", "end the reports of failed durable messages, dropped letters, near limits and lost data"),
    ):
        action = add_action(actions, name, text, _EPILOG)
        if name == "show":
            action.add_argument("ids", metavar="ID", nargs=1, help="the id shown by `list`")
        elif name == "list":
            action.add_argument("--count", action="store_true", help="print only their number")
            action.add_argument("--wide", action="store_true", help="add the columns `ending` and `work`")
            action.add_argument(
                "--group",
                action=argparse.BooleanOptionalAction,
                help="one row for each site, command, ending and reason (default: on a terminal, without --json)",
            )
        elif name == "acknowledge":
            action.add_argument(
                "--only", metavar="REPORT", choices=ACKNOWLEDGED, help=f"only one of: {', '.join(ACKNOWLEDGED)}"
            )
            action.add_argument("--until", metavar="ID", type=_letter_id, help="no failed message after this letter")
            action.add_argument("--command", metavar="COMMAND", help="with --only handler: only this command")
            action.add_argument(
                "--seen",
                metavar="MARK",
                help="with --only dropped or rollback: fail if more was lost since `status` printed this mark",
            )
        else:
            action.add_argument("--dry-run", action="store_true", help="change nothing, only count")
            which = action.add_mutually_exclusive_group(required=True)
            which.add_argument("ids", metavar="ID", nargs="*", default=[], help="ids shown by `list`")
            text = "those that are safe to resend" if name == "retry" else "every dead letter"
            which.add_argument("--all", action="store_true", help=f"{text}, as far as the other flags select them")
            if name == "retry":
                which.add_argument(
                    "--at-senders", action="store_true", help="only ask the senders of what handlers here have failed"
                )
            if name == "purge":
                which.add_argument(
                    "--older-than",
                    metavar="SECONDS",
                    type=flag_type(read_duration),
                    help="dead letters older than this",
                )
        if name == "retry":
            action.add_argument("--may-be-done", action="store_true", help="with --all: also work that may be done")
            action.add_argument("--any-sender", action="store_true", help="also requests of removed or unshared sites")
            action.add_argument("--take-over", action="store_true", help="also copies that their senders can retry")
            action.add_argument(
                "--restored", action="store_true", help="with --all: also messages from before a restore"
            )
            action.add_argument(
                "--timeout",
                metavar="SECONDS",
                type=flag_type(read_duration),
                default=TIMEOUT_S_DEFAULT,
                help="how long to wait for a full list or quota to move, and for the answers of senders "
                f"(default {TIMEOUT_S_DEFAULT:g})",
            )
        if name in ("list", "retry", "purge"):
            _add_filters(action)
        add_store_flags(action)
    return parser


def _add_filters(action: argparse.ArgumentParser) -> None:
    add_selection_flags(action, "only messages to or from these sites")
    action.add_argument(
        "--kind", choices=("request", "response", "received", "record", "unfinished"), help="only this kind"
    )
    action.add_argument(
        "--ending",
        metavar="ENDING",
        type=_endings,
        help=f"only durable messages with these endings, with commas: {', '.join(_ENDINGS)}",
    )
    action.add_argument(
        "--unacknowledged", action="store_true", help="only the failed durable messages that `status` counts"
    )
    action.add_argument("--until", metavar="ID", type=_letter_id, help="no letter that was stored after this one")


def _endings(text: str) -> list[str]:
    labels = text.split(",")
    if not set(labels).issubset(_ENDINGS):
        raise argparse.ArgumentTypeError(f"choose from {', '.join(_ENDINGS)}")
    return labels


def _letter_id(text: str) -> str:
    if not re.fullmatch(r"[1-9][0-9]{0,19}-(0|[1-9][0-9]{0,19})", text):
        raise argparse.ArgumentTypeError(f"not a dead letter's id; `{PROG} list --no-group` shows them")
    return text


def main(argv: list[str]) -> int:
    """Run `rmb-peer dead` and return its exit code; the help lists the codes."""
    parser = build_parser()
    arguments = parser.parse_args(argv)
    if getattr(arguments, "seen", None) is not None and arguments.only not in ("dropped", "rollback"):
        parser.error("--seen needs --only dropped or --only rollback")
    if arguments.action == "acknowledge" and arguments.command is not None and arguments.only != "handler":
        parser.error("--command needs --only handler")
    if getattr(arguments, "at_senders", False):
        for name in ("kind", "ending", "unacknowledged", "may_be_done", "any_sender", "take_over", "restored"):
            if getattr(arguments, name):
                parser.error(f"--at-senders takes no --{name.replace('_', '-')}: use --site, --command or --until")
    actions: dict[str, Callable[[StoreReader, argparse.Namespace], int]] = {
        "list": _list,
        "show": _show,
        "retry": _retry,
        "purge": _purge,
        "acknowledge": _acknowledge,
    }
    action = actions[arguments.action]
    return with_store(PROG, arguments.redis, lambda store: action(store, arguments))


def _list(store: "StoreReader", arguments: argparse.Namespace) -> int:
    from rmb_peer.commands.bulk.chosen import chosen_letters

    missing: list[str] = []
    letters = chosen_letters(PROG, store, arguments, missing)
    if arguments.count:
        print(sum(1 for _ in letters))
    elif arguments.group or (arguments.group is None and not arguments.json and sys.stdout.isatty()):
        _print_groups(store, chosen_letters(PROG, store, arguments, missing, "reading"), arguments.json, arguments.wide)
    elif arguments.json:
        for letter in letters:
            print_json(_as_json(letter))
    else:
        heads = ("id", "time", "kind", "bytes", "reason", *_if_wide(arguments.wide, "ending", "work"))
        rows = (_row(letter, arguments.wide) for letter in letters)
        first = list(islice(rows, TABLE_ROWS_MAX + 1))
        if len(first) > TABLE_ROWS_MAX:
            for row in chain([heads], first, rows):
                print("{:17}  {:23}  {:10}  {:>8}  {}".format(*row[:4], "  ".join(row[4:])))
        elif first:
            print_table(heads, first, numbers={3})
        else:
            print("no dead letters")
    return EXIT_FAILED if missing else EXIT_OK


def _print_groups(store: "StoreReader", letters: "Iterator[Letter]", as_json: bool, is_wide: bool) -> None:
    from rmb_peer.inspection.dead_groups import letter_groups

    groups = letter_groups(letters, store.site_names())
    if as_json:
        for group in groups:
            print_json(group._asdict())
    elif groups:
        now_s = store.now_s()
        rows = [
            (
                str(one.letters),
                *(printable(text) or "-" for text in (one.site, one.command, one.reason)),
                *_if_wide(is_wide, one.ending),
                one.work or "-",
                span_text(max(0.0, now_s - one.at_s)),
                one.id,
            )
            for one in groups
        ]
        heads = "letters", "site", "command", "reason", *_if_wide(is_wide, "ending"), "work", "age", "newest"
        print_table(heads, rows, numbers={0})
        print(f"\n`{PROG} list --no-group` lists each letter, with its id.")
    else:
        print("no dead letters")


def _if_wide(is_wide: bool, *cells: str) -> list[str]:
    """Return these cells only with `--wide`, because scripts read the other columns by position."""
    return [cell or "-" for cell in cells] if is_wide else []


def _row(letter: "Letter", is_wide: bool) -> tuple[str, ...]:
    from rmb_peer.inspection.dead_groups import ending_texts
    from rmb_peer.inspection.store_reader import clock_text

    short = printable(abridged(without_wire_prefix(letter.reason), REASON_CHARS))
    ending = _if_wide(is_wide, *ending_texts(letter))
    return letter.id, clock_text(letter.at_s), printable(letter.kind), str(len(letter.raw)), short, *ending


def _show(store: "StoreReader", arguments: argparse.Namespace) -> int:
    from rmb_peer.commands.bulk.chosen import complain_of_missing
    from rmb_peer.inspection.dead_groups import ending_texts
    from rmb_peer.inspection.store_reader import clock_text

    letter = store.letter(arguments.ids[0])
    if letter is None:
        complain_of_missing(PROG, arguments.ids[0])
        return EXIT_FAILED
    if arguments.json:
        print_json(_as_json(letter))
        return EXIT_OK
    ending, work = ending_texts(letter)
    print_fields(
        {
            "id": letter.id,
            "time": clock_text(letter.at_s),
            "kind": letter.kind,
            "reason": printable(without_wire_prefix(letter.reason)),
            **({"ending": ending, "work": work} if ending else {}),
            "message": printable(letter.uid) or "unknown",
            "retry puts it into": printable(letter.goes_back_to or "nothing: only its sender can send it again"),
            **({"file": printable(letter.file)} if letter.file else {}),
            "content": one_line(letter.raw),
        }
    )
    return EXIT_OK


def _retry(store: "StoreReader", arguments: argparse.Namespace) -> int:
    from rmb_peer.commands.bulk.at_senders import retry_at_senders
    from rmb_peer.commands.bulk.repair import retry_letters

    return (retry_at_senders if arguments.at_senders else retry_letters)(PROG, store, arguments)


def _purge(store: "StoreReader", arguments: argparse.Namespace) -> int:
    from rmb_peer.commands.bulk.chosen import carry_out, chosen_letters
    from rmb_peer.durable.letters.reader import PAGE

    missing: list[str] = []
    ids = (letter.id for letter in chosen_letters(PROG, store, arguments, missing, "reading"))
    pages = iter(lambda: list(islice(ids, PAGE)), [])
    purged = ids if arguments.dry_run else chain.from_iterable(map(store.dead.purge, pages))
    result, is_safe = carry_out(PROG, store, arguments, "purged", purged)
    if arguments.json:
        print_json(result)
    return EXIT_OK if is_safe and not missing else EXIT_FAILED


def _acknowledge(store: "StoreReader", arguments: argparse.Namespace) -> int:
    from rmb_peer.commands.bulk.at_senders import failures_until
    from rmb_peer.durable.resending.failures import acknowledge
    from rmb_peer.inspection.dead_offers import dropped_mark
    from rmb_peer.inspection.health import rollback_mark
    from rmb_peer.queues.dead.dead_totals import FAILED_FIELD, ROLLBACK_FIELD

    totals = store.dead_totals()
    fields: dict[str, int | str] = {**totals.acknowledgement(arguments.only)}
    dropped = {cause: count for cause, count in totals.unacknowledged().items() if f"acknowledged:{cause}" in fields}
    near = [name for name in totals.near_limits() if f"accepted:{name}" in fields]
    failed = 0
    if arguments.only in (None, "failed"):
        failed, newest = store.dead.failures(totals.text(FAILED_FIELD), 1, arguments.until)
        if newest:
            fields[FAILED_FIELD] = newest[0]
    mark = rollback_mark(store.gateway_state()["live"])
    if arguments.only in (None, "rollback") and mark and mark != totals.text(ROLLBACK_FIELD):
        fields[ROLLBACK_FIELD] = mark
    present_mark = mark if arguments.only == "rollback" else dropped_mark(totals.summary())
    if fields and arguments.seen not in (None, present_mark):
        complain(PROG, "nothing is acknowledged, because more was lost since that status: read `rmb-peer status` again")
        return EXIT_FAILED
    store.dead.acknowledge(fields)
    failures = failures_until(store, arguments.until) if arguments.only in (None, "handler") else []
    handler = acknowledge(store, (one for one in failures if arguments.command in (None, one.command)))
    if arguments.json:
        seen = {"dropped": dropped, "near_limits": near, "failed": failed, "rollback": ROLLBACK_FIELD in fields}
        print_json(seen | ({"handler": handler} if handler else {}))
    else:
        counts = f"{sum(dropped.values())} dropped, {len(near)} of the limits nearly reached, {failed} failed"
        counts += f", {handler} that handlers here have failed" * bool(handler)
        rollback = ", and that Redis lost data" if ROLLBACK_FIELD in fields else ""
        print(f"acknowledged: {counts}{rollback}")
    return EXIT_OK if not (fields or handler) or is_confirmed(PROG, store, arguments.redis) else EXIT_FAILED


def _as_json(letter: "Letter") -> dict[str, Any]:
    import json

    from rmb_peer.inspection.dead_groups import ending_texts

    ending, work = ending_texts(letter)
    return {
        "id": letter.id,
        "at_s": letter.at_s,
        "kind": letter.kind,
        "reason": letter.reason,
        "ending": ending or None,
        "work": work or None,
        "uid": letter.uid or None,
        "ref": letter.reference,
        "list": letter.list_name or None,
        "retry_into": letter.goes_back_to,
        **({"file": letter.file} if letter.file else {}),
        "raw": base64.b64encode(letter.raw).decode(),
        "content": json.loads(json_field(letter.raw)) if as_text(letter.raw) is not None else None,
    }

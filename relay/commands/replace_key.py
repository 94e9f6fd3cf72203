"""`rmb-relay replace-key`: replaces a network's signing key, and this relay's own keys, after a leak."""

import argparse
import json
import time
from collections.abc import Sequence
from contextlib import suppress
from datetime import datetime
from functools import partial
from typing import Any

from relay.commands.common import EXIT_OK, complain, make_parser
from relay.commands.network import EXIT_CODES, OpenNetwork, add_network_flags, run_in_network, unix_user
from relay.commands.relay_locator import LOCATOR_HELP
from relay.commands.replace_key_report import (
    flags_for,
    listed,
    next_steps,
    print_changes,
    questions,
    time_text,
    warnings,
)
from relay.commands.terminal import ask, is_terminal
from relay.directory.arrivals import RECEIVED, Arrivals, clock_us, read_arrivals
from relay.entrance.certificates import CertificateBad
from relay.federation.identity import IdentityFailed, identity_in_file
from relay.network.changes import unchanged
from relay.network.recovery.replacement import check_ready, latest_keys, replace_keys
from relay.network.recovery.review import ALL, EARLIER, WORDS, Review
from relay.network.recovery_key import check_not_shared, read_recovery_key
from relay.network.too_old import too_old, too_old_lines
from relay.signin.invitations import Invitations
from relay.signin.new_secrets import finish_replacement
from rmb_peer.protocol.directory.facts import PRIMARY_PLACE
from rmb_peer.protocol.directory.fields import COMMON
from rmb_peer.protocol.directory.state import Directory
from rmb_peer.registry.errors import RegistryRefused
from rmb_peer.runtime.configuration.quantities import read_duration
from rmb_peer.runtime.configuration.settings import flag_type, list_type, path_type

NAME = "replace-key"

_EXAMPLES = f"""\
examples:
  rmb-relay replace-key --since 3d --dry-run
  rmb-relay replace-key --since 3d --recovery-key recovery.key --yes

Stop the relay first, except for --dry-run. It becomes the primary, and all invitations end.
What it held at TIME is signed again. For each later change, the default depends on its origin:
  own       kept: this relay wrote it
  received  dropped: it came from another relay or a site
  indirect  dropped: this relay wrote it, but because of a dropped entry, or for another relay's move
  unknown   none: this relay has no note of its arrival

Where no default is safe, the command asks; with --yes it stops and prints the flags. --keep and --drop take:
  ID        one change; needed for a received or indirect one that takes rights away
  NAME      another relay; needed for each. Drop it if its data or a backup has leaked
  received  every received or indirect change; `all` includes the own ones
  unknown   every change of unknown origin
  relays    every other relay
  earlier   what was received before TIME; only for --keep. To review it, give an earlier TIME
{EXIT_CODES}
{LOCATOR_HELP}"""


def main(argv: Sequence[str]) -> int:
    """Run `rmb-relay replace-key` with the arguments after its name, and return the exit code."""
    flags = (parser := build_parser()).parse_args(argv)
    if not (flags.dry_run or flags.recovery_key):
        parser.error("give --recovery-key, or --dry-run to see the changes")
    if not (flags.dry_run or flags.yes or (is_terminal() and not flags.json)):
        parser.error("check the changes with --dry-run, and then confirm them with --yes")
    if set(flags.keep) & set(flags.drop):
        parser.error("--keep and --drop name the same change")
    if EARLIER in flags.drop:
        parser.error("to drop earlier changes, give an earlier --since")
    return run_in_network(NAME, parser, argv, _run, if_stopped=True)


def build_parser() -> argparse.ArgumentParser:
    """Build the argument parser of `rmb-relay replace-key`."""
    parser = make_parser(NAME, "Replace the network's signing key and this relay's keys after a leak.", _EXAMPLES)
    text = "the earliest time of the leak: an age such as 3d, or YYYY-MM-DD [HH:MM], local unless it has an offset"
    parser.add_argument("--since", required=True, metavar="TIME", type=flag_type(read_time), help=text)
    parser.add_argument("--recovery-key", metavar="FILE", type=path_type, help="the file from rmb-relay recovery-key")
    for flag, verb in (("--keep", "keep"), ("--drop", "undo or remove")):
        text = f"changes or relays to {verb}, see below; repeatable"
        parser.add_argument(flag, action="extend", default=[], metavar="ID", type=list_type(str.lower), help=text)
    parser.add_argument("--new-key-file", metavar="FILE", type=path_type, help="the relay's next --key-file, if any")
    parser.add_argument("--dry-run", action="store_true", help="only show the changes, and who cannot follow")
    parser.add_argument("--yes", action="store_true", help="do not ask; needed without a terminal")
    add_network_flags(parser)
    return parser


def read_time(text: str) -> int:
    """Parse a time into Unix microseconds, or an age into negative ones. A plain number could be either."""
    with suppress(ValueError, OverflowError):
        if text[-1:].isalpha() and "-" not in text:
            return -round(read_duration(text) * 1e6)
        if not text.isdigit():
            return max(1, round(datetime.fromisoformat(text).timestamp() * 1e6))
    raise ValueError("expected an age such as 12h or 3d, or a time in the past as YYYY-MM-DD or 'YYYY-MM-DD HH:MM'")


async def _run(flags: argparse.Namespace, network: OpenNetwork) -> int:
    await check_not_shared(network.store)
    if flags.since > (now_us := await clock_us(network.store)):
        raise unchanged(f"--since is in the future: the relay's Redis has {time_text(now_us)}", "Give an earlier time")
    if flags.since <= 0:
        flags.since = max(1, now_us + flags.since)
    result: dict[str, Any] = {name: [] for name in ("changes", "undecided", "too_old", "warnings", "advice")}
    try:
        if not flags.dry_run and await finish_replacement(network.store):
            result["warnings"] = ["completed an interrupted run, with the choices of that run"]
            complain(NAME, result["warnings"][0])
        else:
            result |= await _replace(flags, network)
    except (IdentityFailed, CertificateBad) as error:
        raise RegistryRefused(str(error)) from None
    generation = (await latest_keys(network.writer.store)).generation
    result |= {"replaced": not flags.dry_run, "generation": generation, "since_s": flags.since / 1e6}
    if not flags.dry_run:
        await network.writer.store.catch_up(directory := Directory(), COMMON)
        about = await Invitations(network.store, time.time).about()
        result["advice"] = next_steps(directory, about, flags.new_key_file)
    if flags.json:
        print(json.dumps(result))
    elif flags.dry_run:
        print("Nothing was changed.")
    else:
        print(f"{network.writer.network.name} has a new signing key, and this relay is its primary. Next:")
        print(*(f"- {line}" for line in result["advice"]), sep="\n")
    return EXIT_OK


async def _replace(flags: argparse.Namespace, network: OpenNetwork) -> dict[str, Any]:
    """Show the review, replace the keys unless this is a dry run, and return the result for `--json`."""
    redis, writer = network
    own_key = writer.relay_key
    recovery = None if flags.dry_run else read_recovery_key(flags.recovery_key)
    file_key = identity_in_file(flags.new_key_file).public_key if flags.new_key_file else None
    await (latest_keys(writer.store) if recovery is None else check_ready(redis, own_key, recovery, file_key))
    seen = await writer.store.position()
    arrivals = await read_arrivals(redis)
    choices = dict.fromkeys(flags.keep, True) | dict.fromkeys(flags.drop, False)
    decide = partial(Review, arrivals, flags.since, choices, own_key, writer.network.seed)
    _check_choices(review := decide(), arrivals, flags.since, choices)
    outdated = await too_old(redis, Directory(review.kept.values()))
    notes = warnings(review, arrivals, flags.since, is_void=bool(await writer.store.later()))
    for line in (*too_old_lines(outdated), *notes):
        complain(NAME, line)
    if not flags.json:
        print_changes(review, arrivals, flags.since)
    if flags.yes or flags.dry_run:
        for word, text in questions(review, arrivals).items():
            complain(NAME, f"choose {flags_for(word, review)}: {text}")
    if recovery is not None:
        if flags.yes and review.undecided:
            raise unchanged("some choices have no safe default", "Add one flag from each `choose` line")
        while not flags.yes:
            if review.undecided:
                _choose(review, arrivals, choices)
            elif _is_confirmed(review, choices):
                break
            if not (review := decide()).undecided:
                print_changes(review, arrivals, flags.since)
        await check_ready(redis, own_key, recovery, file_key)
        if (about := await Invitations(redis, time.time).about()) is None or await writer.store.position() != seen:
            raise unchanged("the directory has new entries", "Run this again to see them")
        await replace_keys(redis, writer.network, about, review, recovery, file_key, unix_user())
    return {
        "undecided": review.undecided,
        "changes": listed(review, arrivals),
        "too_old": [one._asdict() for one in outdated],
        "warnings": notes,
    }


def _check_choices(review: Review, arrivals: Arrivals, since_us: int, choices: dict[str, bool]) -> None:
    if unknown := choices.keys() - {*WORDS, *review.relays, *(change.id for change in review.changes)}:
        raise unchanged(f"no remaining relay and no change has the id {min(unknown)[:80]!a}", "--dry-run lists them")
    for first in arrivals.places.get(PRIMARY_PLACE, [])[:1]:
        if first.origin == RECEIVED and first.at_us >= since_us and not choices.get(RECEIVED, choices.get(ALL)):
            raise unchanged(
                f"this relay got its copy of the directory at {time_text(first.at_us)}, so all of it would be dropped",
                "Use a relay or backup with an older copy, or add `--keep all` and name the forged changes with --drop",
            )


def _choose(review: Review, arrivals: Arrivals, choices: dict[str, bool]) -> None:
    """Ask the first open question, and add a valid answer to `choices`. Raises `RegistryRefused` to cancel."""
    word, text = next(iter(questions(review, arrivals).items()))
    answer = ask(f"{word}: {text}. Type `keep`{'' if word == EARLIER else ', `drop`'} or nothing to cancel:")
    if answer in ("", "n", "no"):
        raise unchanged("cancelled", f"You can also give {flags_for(word, review)}")
    if answer in ("keep", "drop"):
        choices[word] = answer == "keep"


def _is_confirmed(review: Review, choices: dict[str, bool]) -> bool:
    """Ask the operator, and change `choices` accordingly. Raises `RegistryRefused` if they cancel."""
    kept = {change.id: change.is_kept for change in review.changes}
    while True:
        answer = ask("Type ids to switch between keep and drop, `yes` to replace the keys, or nothing to cancel:")
        if answer in ("", "n", "no"):
            raise RegistryRefused("cancelled; nothing was changed")
        if answer == "yes":
            return True
        if kept.keys() >= (words := set(answer.replace(",", " ").split())):
            choices |= {word: not kept[word] for word in words}
            return False
        complain(NAME, "the table has no such id")

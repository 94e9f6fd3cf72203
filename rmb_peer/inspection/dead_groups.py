"""What dead letters say about their messages, and their groups by site, command, ending and reason. No I/O."""

import re
import shlex
from collections import Counter
from collections.abc import Iterable, Mapping
from typing import Any, NamedTuple

from rmb_peer.durable.endings import Ending, Offer
from rmb_peer.inspection.dead_letter import Letter
from rmb_peer.protocol.errors import BadRequest
from rmb_peer.protocol.site_names import names_a_site
from rmb_peer.queues.codec import json_fields, lenient_json
from rmb_peer.runtime.display.error_text import without_wire_prefix

GROUPS_MAX = 200
"""Number of groups after which letters of any further one are counted as `OTHER`."""

OTHER = "(other)"

TEXT_CHARS_MAX = 300

_VARYING = re.compile(r"\b(?:[\d.]+ (?:ms|s|min|h|d|bytes)|[0-9a-f-]{16,}|\d{4,})\b")
"""Ids, sizes and durations: reasons that differ only in these are the same."""

_TWIN = re.compile(r"[1-9][0-9]{0,9}")


class LetterGroup(NamedTuple):
    """Dead letters with the same site, command, ending and reason. The texts are untrusted, and empty if unknown.

    Attributes:
        letters: their number.
        reason, id, at_s: those of the newest.
        ending, work: see `ending_texts`.
    """

    letters: int
    site: str
    command: str
    reason: str
    id: str
    at_s: float
    ending: str = ""
    work: str = ""


def ending_texts(letter: Letter) -> tuple[str, str]:
    """Return a letter's ending, and what handlers have done with its message; empty unless that was durable."""
    ending = letter.ending
    return ("", "") if ending is None else (ending.value.label, ending.value.work)


def fields_of(letter: Letter) -> dict[str, Any]:
    """Return the fields of a letter's message; none if it is not a JSON object."""
    try:
        return json_fields.object_of(letter.raw)
    except BadRequest:
        return lenient_json.object_of(letter.raw) or {}


def sites_of(letter: Letter, fields: dict[str, Any]) -> list[str]:
    """Return the other sites of a letter's message, as names or decimal twin ids: its destinations, or its source."""
    found = fields.get("dst" if letter.goes_back_to and not letter.list_name else "src")
    sites = found if isinstance(found, list) else [found]
    return [str(site).partition(":")[0] for site in sites if isinstance(site, int | str)]


def letter_groups(letters: Iterable[Letter], names: Mapping[int, str]) -> list[LetterGroup]:
    """Group letters that are given oldest first, and return the largest group first. No letter's content is kept."""
    counts: Counter[tuple[str, ...]] = Counter()
    newest = {}
    for letter in letters:
        fields = fields_of(letter)
        sites = ",".join(_named(site, names) for site in sites_of(letter, fields))
        texts = sites, str(fields.get("cmd", "")), without_wire_prefix(letter.reason)
        site, command, reason = (text[:TEXT_CHARS_MAX] for text in texts)
        ending, work = ending_texts(letter)
        key: tuple[str, ...] = site, command, ending, _VARYING.sub("", reason)
        if key not in counts and len(counts) >= GROUPS_MAX:
            key = site, command, reason = OTHER, OTHER, OTHER
            ending = work = ""
        counts[key] += 1
        newest[key] = site, command, reason, letter.id, letter.at_s, ending, work
    return [LetterGroup(count, *newest[key]) for key, count in counts.most_common()]


def selection_text(letter: Letter, names: Mapping[int, str], until: str = "", *, only_not_run: bool = False) -> str:
    """Return the arguments of `dead retry` for this letter, and those of its site that are at least as safe to retry.

    They span commands and endings, because only one retry keeps the messages' order. They select no letter after the id
    `until`, or else after this one. Without an offer, or a site that is safe to print, return only the letter's id.
    """
    offer = letter.ending.value.offer if letter.ending else None
    match sites_of(letter, fields_of(letter)):
        case [site] if offer and (names_a_site(site) or _TWIN.fullmatch(site)):
            name = _named(site, names)
            return offer_selection(
                offer, until or letter.id, name if names_a_site(name) else site, only_not_run=only_not_run
            )
    return letter.id


def offer_selection(offer: Offer, until: str, site: str = "", *, only_not_run: bool = False) -> str:
    """Return the quoted arguments of `dead retry` for the unacknowledged letters with this offer or a plain one."""
    rules = [one.value for one in Ending if one.value.offer in ("retry", offer)]
    endings = ",".join(rule.label for rule in rules if rule.work == "not run" or not only_not_run)
    sites = ("--site", site) if site else ()
    return shlex.join(("--all", *sites, "--ending", endings, "--unacknowledged", "--until", until))


def _named(site: str, names: Mapping[int, str]) -> str:
    return names.get(int(site), site) if _TWIN.fullmatch(site) else site

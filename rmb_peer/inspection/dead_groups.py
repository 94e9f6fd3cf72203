"""The groups of dead letters by site, command, ending and reason. No I/O."""

import re
from collections import Counter
from collections.abc import Iterable, Mapping
from typing import NamedTuple

from rmb_peer.durable.letters.letter import Letter, fields_of, sites_of
from rmb_peer.runtime.display.error_text import abridged, without_wire_prefix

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


def letter_groups(letters: Iterable[Letter], names: Mapping[int, str]) -> list[LetterGroup]:
    """Group letters that are given oldest first, and return the largest group first. No letter's content is kept."""
    counts: Counter[tuple[str, ...]] = Counter()
    newest = {}
    for letter in letters:
        fields = fields_of(letter)
        sites = ",".join(_named(site, names) for site in sites_of(letter, fields))
        texts = sites, str(fields.get("cmd", "")), without_wire_prefix(letter.reason)
        site, command, reason = (abridged(text, TEXT_CHARS_MAX) for text in texts)
        ending, work = ending_texts(letter)
        key: tuple[str, ...] = site, command, ending, _VARYING.sub("", reason)
        if key not in counts and len(counts) >= GROUPS_MAX:
            key = site, command, reason = OTHER, OTHER, OTHER
            ending = work = ""
        counts[key] += 1
        newest[key] = site, command, reason, letter.id, letter.at_s, ending, work
    return [LetterGroup(count, *newest[key]) for key, count in counts.most_common()]


def _named(site: str, names: Mapping[int, str]) -> str:
    return names.get(int(site), site) if _TWIN.fullmatch(site) else site

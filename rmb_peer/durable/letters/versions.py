"""Finds the dead letters that are outdated, because a later replacement of their message got error 409. No I/O."""

from collections.abc import Iterable, Mapping
from typing import NamedTuple

from rmb_peer.durable.endings import Ending
from rmb_peer.durable.letters.letter import Letter, fields_of, sites_of
from rmb_peer.queues import keys


class Subject(NamedTuple):
    """What all versions of a message have in common. `site` is a twin id in decimal, if that is known."""

    site: str
    command: str
    key: str


def subjects_of(letter: Letter, twins: Mapping[str, str]) -> list[Subject]:
    """Return a subject for each destination of a local program's request with a key. `twins` has ids by site name."""
    if letter.goes_back_to != keys.LOCAL_REQUESTS:
        return []
    fields = fields_of(letter)
    key = fields.get("key") or fields.get("former_key")
    if not isinstance(key, str):
        return []
    return [Subject(twins.get(site, site), str(fields.get("cmd")), key) for site in sites_of(letter, fields)]


class RejectedReplacements:
    """The replacements among some letters that got error 409. No letter's content is kept."""

    def __init__(self, letters: Iterable[Letter], names: Mapping[int, str]) -> None:
        self._twins = {name: str(twin) for twin, name in names.items()}
        self._latest: dict[Subject, str] = {}
        for letter in filter(_is_rejected_replacement, letters):
            for subject in subjects_of(letter, self._twins):
                self._latest[subject] = max(letter.place, self._latest.get(subject, ""))

    def outdates(self, letter: Letter) -> bool:
        """Return whether one of them was to replace this letter's message. Which of the two failed first is ignored."""
        subjects = subjects_of(letter, self._twins) if self._latest else ()
        return any(self._latest.get(subject, "") > letter.place for subject in subjects)


def _is_rejected_replacement(letter: Letter) -> bool:
    options = fields_of(letter).get("one_way") if letter.ending is Ending.KEY_TAKEN else None
    return isinstance(options, dict) and options.get("replace") is True

"""Named groups of twins in a site's settings, and what a word means where a twin may stand.

A word is a twin id, a group or a site name, and a group hides a site of the same name. `@ops` can only be a group.
"""

import re
from collections.abc import Iterable

from rmb_peer.protocol.address import TWIN_ID_MAX
from rmb_peer.protocol.errors import BadRequest
from rmb_peer.protocol.site_names import is_site_name

MARK = "@"

_GROUP = re.compile(r"[A-Za-z_][A-Za-z0-9_-]*")


def is_group_word(word: object) -> bool:
    """Return whether `word` has the form of a group's name, with or without the mark. Every site name has."""
    return isinstance(word, str) and _GROUP.fullmatch(word.removeprefix(MARK)) is not None


class Groups:
    """The groups of one configuration. A group may list other groups."""

    def __init__(self, definitions: Iterable[str] = ()) -> None:
        """Parse definitions such as `staff=7,lisbon,@ops`.

        Raises:
            BadRequest: a definition is invalid, or a group contains itself.
        """
        from graphlib import CycleError, TopologicalSorter

        texts: dict[str, str] = {}
        for text in definitions:
            if not _GROUP.fullmatch(name := text.partition("=")[0]):
                raise BadRequest(f"group {text[:80]!r}: expected NAME=TWINS, such as friends=7,8")
            texts[name] = text
        words = {name: list(filter(None, text.partition("=")[2].split(","))) for name, text in texts.items()}
        inner = {name: {word.removeprefix(MARK) for word in words[name]} & texts.keys() for name in texts}
        try:
            order = list(TopologicalSorter(inner).static_order())
        except CycleError as error:
            path = " contains ".join(reversed(error.args[1]))
            raise BadRequest(f"a group must not contain itself: {path}; to list a site, rename the group") from None
        self._members: dict[str, tuple[int | str, ...]] = dict.fromkeys(texts, ())
        for name in order:
            self._members[name] = self.expand(words[name], f"group {texts[name][:80]!r}")

    @property
    def names(self) -> frozenset[str]:
        """The names of the groups."""
        return frozenset(self._members)

    def expand(self, words: Iterable[int | str], place: str) -> tuple[int | str, ...]:
        """Return the twin ids and site names that `words` stand for, in order and without repetitions.

        Raises:
            BadRequest: a word is no twin id, group or site name; the message begins with `place`.
        """
        return tuple(dict.fromkeys(site for word in words for site in self._sites(str(word), place)))

    def resembling(self, name: str) -> str | None:
        """Return a group of which the site name `name` may be a misspelling."""
        from difflib import get_close_matches

        spellings = {group.lower().replace("_", "-"): group for group in self._members}
        return next((spellings[close] for close in get_close_matches(name, spellings, 1)), None)

    def _sites(self, word: str, place: str) -> tuple[int | str, ...]:
        if (members := self._members.get(word.removeprefix(MARK))) is not None:
            return members
        if is_site_name(word):
            return (word,)
        if is_group_word(word):
            known = ", ".join(sorted(self._members)) or "none"
            hint = "" if word.startswith(MARK) else "; site names are in lower case"
            raise BadRequest(f"{place}: there is no group {word[:80]!r}; known are {known}{hint}")
        if not (word.isascii() and word.isdigit() and len(word) <= 20 and 1 <= int(word) <= TWIN_ID_MAX):
            raise BadRequest(f"{place}: {word[:20]!r} is not a twin id or a site name")
        return (int(word),)

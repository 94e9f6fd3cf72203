"""Named groups of twins in a site's settings, and what a word means where a twin may stand.

A word is a twin id, a group or a site name, and a group hides a site of the same name. `@ops` can only be a group:
a local one or else, at a site of a named network, one of its directory. There, `warehouse@acme` is a site of a
partner, and `*@acme` all that the partner shares.
"""

import re
from collections.abc import Iterable

from rmb_peer.protocol.address import TWIN_ID_MAX
from rmb_peer.protocol.errors import BadRequest
from rmb_peer.protocol.live_sets import LiveSet, LiveSetOf
from rmb_peer.protocol.site_names import is_full_name, is_site_name

MARK = "@"

ALL_GUESTS = "*@*"
"""The word of the live set of all present and former sites of partners. Settings cannot use it."""

Member = int | str | LiveSet
"""What a word can stand for: a twin id, a site name or a live set."""

LIVE_SETS_MAX = 99
"""Maximum number of a network's groups in one configuration: a request to a relay names at most 100 channels."""

_GROUP = re.compile(r"[A-Za-z_][A-Za-z0-9_-]*")


def is_in_network(registry: object) -> bool:
    """Return whether a site with this `registry` setting is in a named network, and so can use its groups."""
    return isinstance(registry, str) and registry.startswith("network:")


def is_group_word(word: object) -> bool:
    """Return whether `word` has the form of a group's name, with or without the mark. Every site name has."""
    return isinstance(word, str) and _GROUP.fullmatch(word.removeprefix(MARK)) is not None


def is_marked_group(word: object) -> bool:
    """Return whether `word` has the form `@shops`."""
    return isinstance(word, str) and word.startswith(MARK) and is_group_word(word)


def is_guest_word(word: object) -> bool:
    """Return whether `word` has the form `warehouse@acme` or `*@acme`."""
    return is_full_name(word) or (isinstance(word, str) and word.startswith("*@") and is_site_name(word[2:]))


class Groups:
    """The groups of one configuration. A group may list other groups.

    Attributes:
        live_sets: the network's groups that the definitions and the expanded words have named so far.
        guest_sets: likewise, the sites of partners.
        marked: the local groups that they have named with the mark, and of which a network may have a namesake.
    """

    def __init__(self, definitions: Iterable[str] = (), *, live: LiveSetOf | None = None) -> None:
        """Parse definitions such as `staff=7,lisbon,@ops`. `live` provides a network's groups; `None` outside one.

        Raises:
            BadRequest: a definition is invalid, or a group contains itself.
        """
        from graphlib import CycleError, TopologicalSorter

        self.live_sets: set[LiveSet] = set()
        self.guest_sets: set[LiveSet] = set()
        self.marked: set[str] = set()
        self._live = live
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
        self._members: dict[str, tuple[Member, ...]] = dict.fromkeys(texts, ())
        for name in order:
            self._members[name] = self.members(words[name], f"group {texts[name][:80]!r}")

    @property
    def names(self) -> frozenset[str]:
        """The names of the groups."""
        return frozenset(self._members)

    def guests_of(self, partner: str = "*") -> LiveSet:
        """Return the sites that a partner shares; by default `ALL_GUESTS`."""
        return (self._live or LiveSet)(f"*@{partner}")

    def members(self, words: Iterable[int | str], place: str) -> tuple[Member, ...]:
        """Return the twin ids, site names and live sets that `words` stand for, in order and without repetitions.

        Raises:
            BadRequest: a word is no twin id, group or site name; the message begins with `place`.
        """
        return tuple(dict.fromkeys(site for word in words for site in self._sites(str(word), place)))

    def expand(self, words: Iterable[int | str], place: str) -> tuple[int | str, ...]:
        """Like `members`, for a setting that needs a fixed list: a set whose members change is an error too."""
        fixed: list[int | str] = []
        for member in self.members(words, place):
            if isinstance(member, LiveSet) and not is_full_name(member.word):
                why = f"{member} would be a group of {member.partner or 'the network'}, whose members change"
                raise BadRequest(f"{place}: needs a fixed list of sites, but {why}: name the sites")
            fixed.append(member.word if isinstance(member, LiveSet) else member)
        return tuple(fixed)

    def resembling(self, name: str) -> str | None:
        """Return a group of which the site name `name` may be a misspelling."""
        from difflib import get_close_matches

        spellings = {group.lower().replace("_", "-"): group for group in self._members}
        return next((spellings[close] for close in get_close_matches(name, spellings, 1)), None)

    def _sites(self, word: str, place: str) -> tuple[Member, ...]:
        name = word.removeprefix(MARK)
        live = self._live if name != word and is_site_name(name) else None
        if (members := self._members.get(name)) is not None:
            if live is not None:
                self.marked.add(name)
            return members
        if is_site_name(word):
            return (word,)
        if is_guest_word(word):
            if self._live is None:
                advice = "first join with the output of `rmb-relay invite --address`"
                raise BadRequest(f"{place}: {word} names a partner, and only a named network has partners: {advice}")
            self.guest_sets.add(found := self._live(word))
            return (found,)
        if live is not None:
            self.live_sets.add(found := live(word))
            if len(self.live_sets) > LIVE_SETS_MAX:
                raise BadRequest(f"{place}: the settings may use at most {LIVE_SETS_MAX} of the network's groups")
            return (found,)
        if is_group_word(word):
            known = ", ".join(sorted(self._members)) or "none"
            if name != word and self._live is not None:
                valid = name.lower().replace("_", "-")
                known = f"{known} and " if self._members else ""
                known += "the network's groups, which are in lower case (see `rmb-peer peers`)"
                known += f": did you mean {MARK}{valid}?" if is_site_name(valid) else ""
            hint = "" if word.startswith(MARK) else "; site names are in lower case"
            if name != word and is_site_name(name) and not self._members:
                hint = "; for a network's groups, first join with the output of `rmb-relay invite --address`"
            raise BadRequest(f"{place}: there is no group {word[:80]!r}; known are {known}{hint}")
        if not (word.isascii() and word.isdigit() and len(word) <= 20 and 1 <= int(word) <= TWIN_ID_MAX):
            raise BadRequest(f"{place}: {word[:20]!r} is not a twin id or a site name")
        return (int(word),)

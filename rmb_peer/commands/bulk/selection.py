"""The selection of messages by site and command."""

import argparse
from collections.abc import Mapping, Sequence
from typing import NamedTuple

from rmb_peer.commands.shared.request_arguments import destinations, sites_or_group


class Selection(NamedTuple):
    """What `--site` and `--command` select.

    Attributes:
        sites: each chosen site by its twin id in decimal and by its name, as far as those are known; empty for any.
        command: `None` for any.
        unknown: the chosen names whose twin ids the gateway does not know.
    """

    sites: frozenset[str]
    command: str | None
    unknown: tuple[str, ...]

    def has_site(self, site: str) -> bool:
        """Return whether a twin id in decimal, or a site name, is selected."""
        return not self.sites or site in self.sites

    def has_command(self, command: object) -> bool:
        """Return whether a command is selected."""
        return self.command in (None, command)

    @property
    def hint(self) -> str | None:
        """A possible reason why nothing matches."""
        names = ", ".join(self.unknown)
        return f"this gateway does not know the name {names}; check it, or give the twin id" if names else None


def add_selection_flags(parser: argparse.ArgumentParser, site_help: str, *, allows_group: bool = False) -> None:
    """Add `--site` and `--command`."""
    sites = sites_or_group if allows_group else destinations
    parser.add_argument("--site", metavar="SITE", type=sites, help=f"{site_help}: names or twin ids, with commas")
    parser.add_argument("--command", metavar="COMMAND", help="only messages for this command")


def selection_of(arguments: argparse.Namespace, names: Mapping[int, str]) -> Selection:
    """Read the flags. `names` has the site names that the gateway knows, by twin id."""
    return select(arguments.site or [], arguments.command, names)


def select(given: Sequence[int | str], command: str | None, names: Mapping[int, str]) -> Selection:
    """Select the sites `given` and a command; `names` is as in `selection_of`."""
    known = [str(one) for twin, name in names.items() if twin in given or name in given for one in (twin, name)]
    unknown = tuple(site for site in given if isinstance(site, str) and site not in known)
    return Selection(frozenset((*map(str, given), *known)), command, unknown)

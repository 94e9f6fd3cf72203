"""The values that a site should set, but that cannot be defaults, because released setups rely on the present ones.

They take effect only as lines of a site's file: `join` writes them, and `doctor` prints the missing ones. No I/O.
"""

from collections.abc import Iterable

from rmb_peer.runtime.configuration.setting_values import setting_name

_LINES = {
    "keep-children": "true  # `serve` lets a script's child processes finish, instead of killing them",
    "least-format": "2  # accept only the format with forward secrecy; other RMB implementations need 1",
    "max-delete": '"50%"  # a bridge deletes more of a bucket\'s copy in an hour only after `bridge confirm`',
    "pin-partner-names": "true  # a rule for a partner's site allows a new holder only after `twin accept`",
    "report-problems": "true  # the relays see the codes of this site's problems",
}
_OF_NETWORKS = ("pin-partner-names", "report-problems")

OWN_SITES_HINT = '# own-sites = "deny"  # with this line, sites of your network may call only what `allow` names'
"""A comment for a new file. A first call must work, and `"allow"` would keep later rules from restricting own sites."""


def missing_lines(stated: Iterable[str], *, in_network: bool) -> list[str]:
    """Return a line of TOML for each safe value whose setting is not among the names in `stated`."""
    skipped = set(map(setting_name, stated)).union(() if in_network else _OF_NETWORKS)
    if not skipped.isdisjoint(("most-format", "legacy-twins", "substrate")):  # the site may need format 1
        skipped.add("least-format")
    return [f"{name} = {rest}" for name, rest in _LINES.items() if name not in skipped]

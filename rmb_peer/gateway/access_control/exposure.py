"""Says in one line who may call what at a gateway, for `status`, `doctor`, `check-config` and `serve`. No I/O."""

from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from rmb_peer.gateway.access_control.access import EVERYBODY, EVERYTHING, Access, Listed, matches

UNSTATED = "`allow` names no own site, so all may call every command unless Redis remembers that the gateway was closed"
OWN_SITES_ADVICE = 'state it in the settings: own-sites = "deny" closes the gateway to own sites, and "allow" opens it'

LISTED_MAX = 6
"""Number of rules, sites or commands that the line lists before it only counts."""


def exposure(access: Access, *, on_tfchain: bool = False) -> dict[str, Any]:
    """Return the line as `text`, and the command patterns that are `open` to and `denied` for all own sites.

    `open` does not apply to the commands in `tables`. On tfchain, where anybody can create a twin, all are own sites.
    """
    everybody = "every twin on tfchain" if on_tfchain else "every own site"
    own, partners, denied = access.listed()
    tables = [f"{command} is {_callers(words, everybody)}" for command, words in access.tables.items()]
    parts = [*(_clauses(own, "may call", everybody) or ["own sites may call nothing"])]
    parts += _clauses(partners, "may call", "")
    if tables:
        parts = [*_shortened(tables, "tables"), f"otherwise {parts[0]}", *parts[1:]]
    parts += _clauses(denied, "is denied", "every site")
    if EVERYTHING in _for_everybody(denied):
        parts = ["no other site may call anything"]
    published = {"text": "; ".join(parts), "open": _for_everybody(own), "denied": _for_everybody(denied)}
    return published | ({"tables": list(access.tables)} if tables else {})


def restricting_rule(published: Mapping[str, Any], command: str) -> str | None:
    """Return how to restrict a command, if a gateway's `exposure` lets sites call it that no rule names."""
    if command in published.get("tables", ()):
        return None
    opening = [pattern for pattern in published["open"] if matches(pattern, command)]
    if not opening or any(matches(pattern, command) for pattern in published["denied"]):
        return None
    return (
        f'in the gateway\'s settings, set own-sites = "deny" and allow = ["SITE:{command}"], without a rule for '
        f'"*:{opening[0]}"; add rules for its other commands, and reload it'
    )


def _callers(words: Sequence[str], everybody: str) -> str:
    sites = _shortened([everybody if word == EVERYBODY else word for word in words], "sites")
    return f"for {', '.join(sites) or 'no other site'}"


def _for_everybody(rules: Iterable[Listed]) -> list[str]:
    return sorted({pattern for sites, patterns in rules if EVERYBODY in sites for pattern in patterns})


def _clauses(rules: Sequence[Listed], verb: str, everybody: str) -> list[str]:
    """Describe the rules, those for every site first, so that a long list never hides them."""
    clauses = [f"{everybody} {verb} {_commands(common)}"] if (common := _for_everybody(rules)) else []
    if EVERYTHING in common:
        return clauses
    for sites, patterns in rules:
        if sites and EVERYBODY not in sites:
            plural = verb.replace("is ", "are ") if len(sites) > 1 else verb
            clauses.append(f"{', '.join(_shortened(sites, 'sites'))} {plural} {_commands(patterns)}")
    return _shortened(clauses, "rules")


def _commands(patterns: Sequence[str]) -> str:
    return "every command" if EVERYTHING in patterns else ", ".join(_shortened(patterns, "commands"))


def _shortened(items: Sequence[str], what: str) -> list[str]:
    more = len(items) - LISTED_MAX
    return [*items[:LISTED_MAX], f"and {more} more {what}"] if more > 1 else [*items]

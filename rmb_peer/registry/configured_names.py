"""The resolution of the site names in a program's settings, such as those in access rules."""

import asyncio
import logging
from collections.abc import Collection, Iterable

from rmb_peer.protocol.errors import RmbError
from rmb_peer.protocol.groups import MARK, Groups
from rmb_peer.registry.errors import TwinChanged, UnknownName
from rmb_peer.registry.lookup_queue import LOOKUP_S_MAX
from rmb_peer.registry.site_names import SiteNames
from rmb_peer.runtime.display.error_text import without_wire_prefix
from rmb_peer.runtime.logs import event, get_logger

RETRY_S = 10.0
"""Seconds between attempts to resolve a configured name whose site is not known, such as one that has yet to join."""

LOOKUPS_MAX = 16
"""Maximum number of configured names that are looked up at the same time. The value is an estimate."""

_EFFECT = "it allows nobody, and a deny rule with it applies to"
_LOG = get_logger("registry")


def name_warnings(wanted: Iterable[str], groups: Groups, local_names: Collection[str]) -> list[tuple[str, str]]:
    """Return a warning and advice for each site name that may be a misspelt group, whether a site has it or not."""
    return [
        (
            f"{name} resembles the group {group}, but is read as a site name, which any twin can take",
            f"write {MARK}{group} for the group, or add {name} to [names]",
        )
        for name in sorted(wanted)
        if name not in local_names and (group := groups.resembling(name)) is not None
    ]


class ConfiguredNames:
    """The twin ids of the site names in the settings. Each new failure to resolve one is logged.

    Attributes:
        ids: the twin id of each resolved name.
        holders: the twins that a deny rule with each name applies to, if any are known.
        failures: the reason for each name that is not resolved.
        unanswered: those of `failures` about which the registry could not be asked.
    """

    def __init__(self) -> None:
        self.ids: dict[str, int] = {}
        self.holders: dict[str, Collection[int]] = {}
        self.failures: dict[str, str] = {}
        self.unanswered: set[str] = set()
        self._warnings: list[tuple[str, str]] = []

    def warn(self, warnings: list[tuple[str, str]]) -> None:
        """Log those results of `name_warnings` that the previous call did not have."""
        for warning in warnings:
            if warning not in self._warnings:
                event(_LOG, logging.WARNING, "doubtful site name in the settings", reason=": ".join(warning))
        self._warnings = warnings

    async def refresh(self, names: SiteNames, wanted: Iterable[str]) -> bool:
        """Resolve the names in `wanted`, each within `LOOKUP_S_MAX` seconds; return whether `ids` or `holders` changed.

        A name keeps its earlier result while the registry or the pins cannot be read.
        """
        ids: dict[str, int] = {}
        holders: dict[str, Collection[int]] = {}
        failures: dict[str, str] = {}
        unanswered: set[str] = set()
        slots = asyncio.Semaphore(LOOKUPS_MAX)

        async def resolve(name: str) -> None:
            is_answered = True
            try:
                if (twin := names.peek_id(name)) is None:
                    async with asyncio.timeout(LOOKUP_S_MAX), slots:
                        twin = await names.resolve(name)
                ids[name] = twin
            except (TwinChanged, UnknownName) as error:
                failures[name] = without_wire_prefix(str(error))
            except (RmbError, TimeoutError) as error:
                is_answered = False
                if name in self.ids:
                    ids[name] = self.ids[name]
                else:
                    unanswered.add(name)
                    reason = without_wire_prefix(str(error))
                    failures[name] = reason or f"the registry did not answer within {LOOKUP_S_MAX:g} seconds"
            if known := names.holders(name) or (None if is_answered else self.holders.get(name)):
                holders[name] = known

        await asyncio.gather(*map(resolve, set(wanted)))
        for name, reason in failures.items():
            if reason != self.failures.get(name):
                denied = "the twins that have or had it" if name in holders else "every site"
                text = f"unresolved site name in the settings: {_EFFECT} {denied}"
                event(_LOG, logging.ERROR, text, site=name, reason=reason)
        for name in self.failures.keys() & ids.keys():
            event(_LOG, logging.INFO, "resolved a site name in the settings", site=name, twin=ids[name])
        changed = (ids, holders) != (self.ids, self.holders)
        self.ids = ids
        self.holders = holders
        self.failures = failures
        self.unanswered = unanswered
        return changed

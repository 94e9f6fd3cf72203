"""The resolution of the site names in a program's settings, such as those in access rules."""

import asyncio
import logging
from collections.abc import Iterable

from rmb_peer.protocol.errors import RmbError
from rmb_peer.registry.lookup_queue import LOOKUP_S_MAX
from rmb_peer.registry.site_names import SiteNames
from rmb_peer.runtime.logs import event, get_logger

RETRY_S = 10.0
"""Seconds between attempts to resolve a configured name whose site is not known, such as one that has yet to join."""

LOOKUPS_MAX = 16
"""Maximum number of configured names that are looked up at the same time. The value is an estimate."""

_EFFECT = "it allows nobody, and a deny rule with it applies to every site"
_LOG = get_logger("registry")


class ConfiguredNames:
    """The twin ids of the site names in the settings. Each new failure to resolve one is logged.

    Attributes:
        ids: the twin id of each resolved name.
        failures: the reason for each name that is not resolved.
    """

    def __init__(self) -> None:
        self.ids: dict[str, int] = {}
        self.failures: dict[str, str] = {}

    async def refresh(self, names: SiteNames, wanted: Iterable[str]) -> bool:
        """Resolve the names in `wanted` within `LOOKUP_S_MAX` seconds, and return whether `ids` has changed."""
        ids: dict[str, int] = {}
        failures = dict.fromkeys(wanted, f"the registry did not answer within {LOOKUP_S_MAX:g} seconds")
        slots = asyncio.Semaphore(LOOKUPS_MAX)

        async def resolve(name: str) -> None:
            try:
                if (twin := names.peek_id(name)) is None:
                    async with asyncio.timeout(LOOKUP_S_MAX), slots:
                        twin = await names.resolve(name)
            except RmbError as error:
                failures[name] = str(error)
            except TimeoutError:
                pass
            else:
                ids[name] = twin
                del failures[name]

        await asyncio.gather(*map(resolve, list(failures)))
        for name, reason in failures.items():
            if reason != self.failures.get(name):
                event(_LOG, logging.ERROR, f"unresolved site name in the settings: {_EFFECT}", site=name, reason=reason)
        for name in self.failures.keys() & ids.keys():
            event(_LOG, logging.INFO, "resolved a site name in the settings", site=name, twin=ids[name])
        changed = ids != self.ids
        self.ids, self.failures = ids, failures
        return changed

"""The gateway's own site name in the registry. A name that cannot be registered never stops the gateway."""

import logging
import math
import time
from contextlib import suppress
from typing import Any

from rmb_peer.protocol.errors import RmbError
from rmb_peer.protocol.signatures import Signer
from rmb_peer.registry.base import Registry
from rmb_peer.registry.errors import RegistryRefused, RegistryUnavailable
from rmb_peer.registry.site_names import SiteNames
from rmb_peer.runtime.logs import event, get_logger

RETRY_S = 30.0
"""Seconds between attempts to register the name. Even a name that is taken may be freed."""

_LOG = get_logger("gateway")


class OwnName:
    """The component that registers the gateway's site name.

    Attributes:
        name: the configured name.
        problem: why the name is not registered; `None` if it is, or before the first attempt.
    """

    def __init__(self, name: str, registry: Registry, names: SiteNames, signer: Signer | None) -> None:
        """Create the component. Without a `signer` it only checks the name, as `--no-update` requires."""
        self.name = name
        self.problem: str | None = None
        self._registry = registry
        self._names = names
        self._signer = signer
        self._retry_at_s = math.inf

    @property
    def retry_is_due(self) -> bool:
        """Whether the last attempt failed at least `RETRY_S` ago."""
        return time.monotonic() >= self._retry_at_s

    async def publish(self, twin_id: int) -> None:
        """Register the name for the gateway's twin unless it already has it. A failure is logged and sets `problem`."""
        before = self.problem
        try:
            if self._signer is not None:
                await self._registry.put_name(self._signer, self.name)
            elif await self._registry.name_of(twin_id) != self.name:
                raise RegistryRefused("the registry does not list it, and --no-update forbids writing it")
        except (RegistryRefused, RegistryUnavailable) as error:
            self.problem = error.detail
            self._retry_at_s = time.monotonic() + RETRY_S
            if self.problem != before:
                event(_LOG, logging.WARNING, "our name is not registered", site=self.name, reason=self.problem)
            return
        self.problem = None
        self._retry_at_s = math.inf
        if before is not None:
            event(_LOG, logging.INFO, "our name is registered", site=self.name)
        await self._pin(twin_id)

    def network(self) -> dict[str, Any] | None:
        """Return the status of the named network that gives the name; `None` outside one."""
        return None

    async def _pin(self, twin_id: int) -> None:
        if self._names.pinned_id(self.name) != twin_id:
            with suppress(RmbError):  # a conflict is logged
                await self._names.resolve(self.name)  # pins it, so that no other twin is shown under it
        if self._names.table().get(twin_id) != self.name:
            self._names.expire(twin_id)
            await self._names.name_of(twin_id)

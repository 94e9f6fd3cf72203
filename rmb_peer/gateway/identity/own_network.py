"""What a named network's directory says about this site: its name, which the gateway signs, and its groups."""

import logging
import math
import time
from typing import Any

from rmb_peer.gateway.identity.own_name import RETRY_S, OwnName
from rmb_peer.protocol.signatures import Signer
from rmb_peer.registry.base import Registry
from rmb_peer.registry.errors import RegistryRefused, RegistryUnavailable
from rmb_peer.registry.network_view import NetworkView, name_mismatch
from rmb_peer.registry.site_names import SiteNames
from rmb_peer.runtime.logs import event, get_logger

_LOG = get_logger("gateway")


class OwnNetwork(OwnName):
    """An `OwnName` that takes the name from the directory.

    It signs that name for the sites whose `registry` is not `network:KEY`, because they do not read the directory.
    """

    def __init__(
        self, configured: str | None, registry: Registry, names: SiteNames, signer: Signer | None, view: NetworkView
    ) -> None:
        super().__init__("", registry, names, signer)
        self._configured = configured
        self._view = view
        self._handled: str | None = None
        self._mismatch: str | None = None

    @property
    def retry_is_due(self) -> bool:
        """Whether the site has been renamed, or an attempt to sign its name should be repeated."""
        return self._listed() != self._handled or super().retry_is_due

    async def publish(self, twin_id: int) -> None:
        """Adopt and sign the directory's name. A failure is logged and retried."""
        self._handled = self._listed()
        self._retry_at_s = math.inf
        if self.name and self._handled and self._handled != self.name:
            event(_LOG, logging.INFO, "this site has been renamed", site=self._handled, before=self.name)
        self.name = self._handled or ""
        self._compare(twin_id)
        try:
            if self.name and self._signer is not None:
                await self._registry.put_name(self._signer, self.name)
        except (RegistryRefused, RegistryUnavailable) as error:
            self._retry_at_s = time.monotonic() + RETRY_S
            if isinstance(error, RegistryRefused) and error.detail != self.problem:
                event(_LOG, logging.WARNING, "our name is not registered", site=self.name, reason=error.detail)
            self.problem = error.detail if isinstance(error, RegistryRefused) else None
        else:
            self.problem = None
        if self.name:
            await self._pin(twin_id)

    def network(self) -> dict[str, Any]:
        return {**self._view.summary(time.time()), "name_mismatch": self._mismatch}

    def _listed(self) -> str | None:
        return None if (site := self._view.own_site) is None else site.name

    def _compare(self, twin_id: int) -> None:
        before, self._mismatch = self._mismatch, None
        if self._configured not in (None, self.name) and self._view.own_site is not None:
            self._mismatch = name_mismatch(twin_id, self.name, self._configured or "")
            if self._mismatch != before:
                event(_LOG, logging.WARNING, "the setting `name` is ignored", reason=self._mismatch)

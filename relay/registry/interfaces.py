"""What a named network passes to the registry that serves it. `relay.network` implements these."""

from collections.abc import Collection, Sequence
from typing import Protocol

from relay.monitoring.metrics import Metrics
from relay.registry.access import RegistryAccess
from relay.registry.rates import RegistryRates
from relay.registry.reads import RegistryReads
from relay.registry.responses import Handler
from relay.registry.store import RegistryStore
from rmb_peer.protocol.directory.entry import Entry

Routes = dict[str, dict[str, Handler]]
"""Handlers by path and method."""


class ServedDirectory(Protocol):
    """A directory that is served with the registry."""

    def handlers(
        self, store: RegistryStore, limits: RegistryRates, access: RegistryAccess | None, waiting_max: int | None
    ) -> tuple[RegistryReads, Routes]:
        """Return the registry's reads, which include the directory's entries, and the directory's own routes."""


class RegistryNetwork(Protocol):
    """The network that a hosted registry belongs to."""

    @property
    def shared(self) -> RegistryStore | None:
        """The registry, if the network has opened it as a px member."""

    @property
    def served(self) -> ServedDirectory:
        """The directory; set by `use_registry`."""

    def use_registry(self, registry: RegistryStore, metrics: Metrics) -> None:
        """Connect the registry, which the directory changes."""

    def referral(self) -> Sequence[Entry]:
        """Return the entries with which this relay refers to its successors, if it is retired."""

    def is_relay(self, key: bytes) -> bool:
        """Return whether a relay of the network has this key."""

    def write_routes(self, store: RegistryStore, names: Collection[str], limits: RegistryRates) -> Routes:
        """Return the handlers that replace the registry's own for claims, records and names."""

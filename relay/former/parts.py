"""The released constructors of the relay's parts. Each passes defaults for what the current class requires."""

from collections.abc import Awaitable, Callable

from relay.monitoring.readiness import ReadinessCheck
from rmb_peer.store.topology import Topology


class Readiness(ReadinessCheck):
    """The `ReadinessCheck` of a relay without a network."""

    def __init__(
        self, probe: Callable[[], Awaitable[float]], clock: Callable[[], float], topology: Topology | None = None
    ) -> None:
        super().__init__(probe, clock, topology, is_retired=lambda: False, is_displaced=lambda: False)

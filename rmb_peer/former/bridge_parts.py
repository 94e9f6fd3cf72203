"""The released constructors of a bridge and its parts for streams, with their defaults."""

import asyncio
from collections.abc import Callable, Sequence
from typing import Any, cast

from rmb_peer.bridges.app import BridgeProcess
from rmb_peer.bridges.configuration.named_settings import NamedSettings
from rmb_peer.bridges.configuration.settings import BridgeSettings
from rmb_peer.bridges.configuration.subscription import Subscription
from rmb_peer.bridges.core.progress import Progress
from rmb_peer.bridges.messages import message_server, subscriber
from rmb_peer.bridges.messages.receive_window import ReceiveWindow
from rmb_peer.bridges.nats.connection import NatsConnection
from rmb_peer.bridges.nats.peeker import PeekingCursor
from rmb_peer.bridges.nats.target import Target
from rmb_peer.bridges.state.positions import Positions
from rmb_peer.former.defaults import never, with_defaults
from rmb_peer.protocol.identity import Identity
from rmb_peer.runtime.former_classes import Adapter
from rmb_peer.runtime.problems import Problem


class Bridge(BridgeProcess, Adapter):
    """A `BridgeProcess` without `NamedSettings`. It knows no site names, unless a program overrides these methods."""

    def __init__(self, settings: BridgeSettings, identity: Identity, *, health_is_liveness: bool = False) -> None:
        super().__init__(settings, identity, names=cast(NamedSettings, self), health_is_liveness=health_is_liveness)

    def name_problems(self) -> list[str]:
        """Return the problems with site names."""
        return []

    def problems(self) -> list[str]:
        """Stand in for `NamedSettings.problems`."""
        return self.name_problems()

    def why_unresolved(self, name: str) -> str:
        """Stand in for `NamedSettings.why_unresolved`."""
        return "it has no twin"

    def unknown_names(self, settings: BridgeSettings) -> list[Problem]:
        """Stand in for `NamedSettings.unknown_names`."""
        return []


class Follower(subscriber.Follower, Adapter):
    """The released constructor."""

    def __init__(
        self,
        network: str,
        subscription: Subscription,
        ask: subscriber.Ask,
        target: Target,
        positions: Positions,
        wall_clock: Callable[[], float],
        windows: dict[int, ReceiveWindow] | None = None,
        **options: Any,
    ) -> None:
        windows = {} if windows is None else windows
        options = with_defaults(
            options, {"progress_of": lambda *_: Progress(), "accepts_key": lambda _: asyncio.sleep(0, False)}
        )
        super().__init__(network, subscription, ask, target, positions, wall_clock, windows, **options)


class MessageServer(message_server.MessageServer, Adapter):
    """The released constructor."""

    def __init__(self, *arguments: Any, **options: Any) -> None:
        defaults: dict[str, Any] = {"is_guest": never, "positions": None}
        super().__init__(*arguments, **with_defaults(options, defaults))


class Peeker(PeekingCursor, Adapter):
    """The released constructor."""

    def __init__(self, connection: NatsConnection, stream: str, filters: Sequence[str], after: int) -> None:
        super().__init__(connection, stream, filters, after, keepers=tuple)

"""The transport for requests between bridges: direct links or relays, whichever is faster.

A peer id is a twin id or, if no relay and therefore no registry is configured, a public key read as a number
(`direct/core/peers.py`).
"""

import asyncio
import logging
import os
from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from typing import TYPE_CHECKING, Protocol

from rmb_peer.bridges.configuration.settings import BridgeSettings
from rmb_peer.bridges.transports.admission import Admission
from rmb_peer.direct.dispatcher import Handler
from rmb_peer.direct.errors import CannotListen
from rmb_peer.direct.links import Links
from rmb_peer.direct.paths import Paths
from rmb_peer.protocol.identity import Identity
from rmb_peer.protocol.twin import Twin
from rmb_peer.registry.base import Registry
from rmb_peer.runtime.logs import event, get_logger

if TYPE_CHECKING:
    from rmb_peer.registry.configured_ids import ConfiguredIds
    from rmb_peer.store.fence import Fence

_LOG = get_logger("bridge")


class BridgeTransport(Protocol):
    """The interface of a transport that sends requests to other bridges.

    Attributes:
        twin: this bridge's twin, once it is known.
        links: the direct links, if they are configured.
        paths: the choice between direct links and relays, if both are configured.
    """

    twin: Twin | None
    links: Links | None
    paths: Paths | None

    async def connect(self, tasks: asyncio.TaskGroup) -> None:
        """Start the transport's background work in `tasks`, and return once requests can be sent."""
        ...

    async def ask(self, peer: int, command: str, payload: bytes, timeout_s: float) -> bytes:
        """Send a request to a peer and return its response.

        Raises:
            RmbError: the peer returned an error, did not respond, or is unreachable.
        """
        ...

    async def peers_of(self, author: bytes) -> tuple[int, ...]:
        """Return the ids of the bridges to ask for the data of the publisher with the public key `author`.

        The publisher's own bridge comes first.

        Raises:
            UnknownAccount: the key is not the account of a twin.
            RmbError: the registry is unavailable.
        """
        ...

    async def search(self, author: bytes) -> int:
        """Return the id of the twin that publishes under the public key `author`.

        It is found by asking other bridges to prove that they hold the matching private key.

        Raises:
            RmbError: no bridge proves it.
        """
        ...

    async def ask_signed(self, peer: int, command: str, timeout_s: float) -> tuple[bytes, bytes]:
        """Send `command` without a payload to the bridge `peer`; return its response and the public key that
        authenticated it.

        Raises:
            RmbError: as `ask`.
        """
        ...

    async def is_revoked(self, peer: int, key: bytes) -> bool:
        """Return whether the registry shows that `key` is no longer one of the peer's valid signing keys."""
        ...

    def guest_problems(self) -> list[tuple[str, str]]:
        """Return a text and advice for each recently rejected request of a partner's site (a guest)."""
        ...

    async def keep_pinned(self, ids: "ConfiguredIds") -> None:
        """Pin the twins that the settings name by id, until cancelled."""
        ...

    async def new_holders(self) -> list[tuple[str, str]]:
        """Return a text and advice for each partner's site name in the rules whose holder has not been accepted."""
        ...

    @property
    def has_relay(self) -> bool | None:
        """Whether a relay is connected; `None` if no relay is configured."""
        ...

    @property
    def relay_error(self) -> str:
        """Why no relay is connected; empty if one is, or if no attempt has failed yet."""
        ...

    @property
    def owes_responses(self) -> bool:
        """Whether a peer would wait for its timeout if the bridge stopped now."""
        ...


@asynccontextmanager
async def open_carrier(
    settings: BridgeSettings,
    identity: Identity,
    answer: Handler,
    may_know: Callable[[int], bool],
    admission: Admission | None = None,
    fence: "Fence | None" = None,
) -> AsyncIterator[BridgeTransport]:
    """Open the transport for requests between bridges (relays, direct links or both, as configured), and close it when
    the block ends.

    Args:
        settings: the bridge's settings.
        identity: the bridge's identity.
        answer: produces the response to each incoming request.
        may_know: whether a twin may learn this bridge's direct addresses.
        admission: decides which incoming requests are allowed; by default with the rules of `settings`.
        fence: keeps this process from changing the pinned keys in Redis once another has taken over.

    Raises:
        LocalError: direct links are configured but unavailable.
    """
    from rmb_peer.bridges.transports.node_transport import NodeBridgeTransport
    from rmb_peer.bridges.transports.relay_transport import RelayBridgeTransport
    from rmb_peer.direct.quic import open_socket
    from rmb_peer.transport.tickets import Tickets

    direct = settings.direct
    admission = admission or Admission(lambda: settings)
    async with AsyncExitStack() as stack:
        socket = None
        if direct is not None:
            # A node is identified by its key. A twin announces a random key, which third parties cannot link to it.
            seed = os.urandom(32) if settings.relays else identity.mini
            metered = settings.metered and bool(settings.relays)  # a node has no other path to use meanwhile
            try:
                socket = await stack.enter_async_context(
                    open_socket(seed, direct.listen, direct.iroh_relays, public=direct.public, metered=metered)
                )
            except CannotListen as error:
                if not direct.or_anywhere:
                    raise
                event(
                    _LOG, logging.WARNING, "cannot listen on the configured port; using a free port", reason=str(error)
                )
                socket = await stack.enter_async_context(open_socket(seed, ":0", direct.iroh_relays))
            own = socket.address()
            at = " ".join((*own.addresses, own.relay)).strip()
            event(_LOG, logging.INFO, "listening for direct links; the router is asked to forward the port", at=at)
            if direct.iroh_relays and not own.relay:
                event(_LOG, logging.WARNING, "no iroh relay responds", relays=" ".join(direct.iroh_relays))
        if settings.relays:
            ticket_of = Tickets(settings.relay_ticket_file, settings.relays).of
            registry = await open_bridge_registry(stack, settings, identity, ticket_of, fence)
            settings.rules.live.attach(registry.network())
            relayed = RelayBridgeTransport(settings, identity, registry, answer, socket, may_know, ticket_of, admission)
            stack.push_async_callback(relayed.close)
            yield relayed
        else:
            assert direct is not None, "a bridge has relays or direct links"
            assert socket is not None
            yield NodeBridgeTransport(dict(direct.nodes), admission.guarded(answer), socket)


async def open_bridge_registry(
    stack: AsyncExitStack,
    settings: BridgeSettings,
    identity: Identity,
    ticket_of: Callable[[str], str | None],
    fence: "Fence | None" = None,
    *,
    quiet: bool = False,
) -> Registry:
    """Open the bridge's registry with its pinned keys and names; `stack` closes it.

    With `quiet`, a change of its address is stored, but not logged.
    """
    from rmb_peer.registry.credentials import Credentials
    from rmb_peer.registry.known_twins import open_known_twins
    from rmb_peer.registry.opening import open_registry
    from rmb_peer.runtime.network.relay_trust import RelayTrust

    stack.enter_context(RelayTrust(settings.relay_pin, settings.ca_file).applied())
    known = await stack.enter_async_context(open_known_twins(settings.redis or settings.data, fence))
    credentials = Credentials(identity.signer, settings.relays, ticket_of)
    rarely = settings.metered and settings.direct is None  # direct links poll for revoked keys
    registry = open_registry(
        settings.registry or "relay:", relays=settings.relays, credentials=credentials, metered=rarely
    )
    stack.push_async_callback(registry.close)
    registry.remember(known)
    if settings.redis is None and (view := registry.network()) is not None:
        from rmb_peer.embedded.valkey_socket import url_in

        view.gateway_store = url_in(settings.data)
    if (pins := registry.known_twins()) is not None:
        await pins.check_address(quiet=quiet)
    return registry

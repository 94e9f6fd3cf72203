"""How questions of bridges reach others, and theirs reach us: over direct links where there are some, else by relays.

Who asks and is asked is a peer: the number of a twin or, where the operator names no relay and so no registry, a public
key read as a number (`direct/core/peers.py`).
"""

import asyncio
import logging
import os
from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from typing import Protocol

from rmb_peer.bridges.admission import Admission
from rmb_peer.bridges.settings import BridgeSettings
from rmb_peer.direct.answering import Handler
from rmb_peer.direct.errors import CannotListen
from rmb_peer.direct.links import Links
from rmb_peer.protocol.errors import OtherError
from rmb_peer.protocol.identity import Identity
from rmb_peer.protocol.twin import Twin
from rmb_peer.runtime.logs import event, get_logger

PREFIX = "bridge."
"""Commands of bridges begin with it."""

_LOG = get_logger("bridge")


class UnknownAccount(OtherError):
    """The registry has no twin with this key as its account."""


class Carrier(Protocol):
    """A way to others.

    Attributes:
        twin: ours, once it is known.
        links: direct ones, where the operator wants them.
    """

    twin: Twin | None
    links: Links | None

    async def connect(self, tasks: asyncio.TaskGroup) -> None:
        """Begin to work; returns when others can be asked. `tasks` owns what runs."""
        ...

    async def ask(self, peer: int, command: str, payload: bytes, timeout_s: float) -> bytes:
        """Ask a peer.

        Raises:
            RmbError: it answered with an error, did not answer, or cannot be reached.
        """
        ...

    async def peers_of(self, author: bytes) -> tuple[int, ...]:
        """Who is asked for an author's records, the author first.

        Raises:
            UnknownAccount: the key is not the account of a twin.
            RmbError: the registry is unavailable.
        """
        ...

    async def search(self, author: bytes) -> int:
        """Return the twin whose bridge proves that it owns an author key.

        Raises:
            RmbError: none does.
        """
        ...

    async def ask_signed(self, peer: int, command: str, timeout_s: float) -> tuple[bytes, bytes]:
        """Send a request without payload; return the response and the key that authenticated it.

        Raises:
            RmbError: as `ask`.
        """
        ...

    async def is_revoked(self, peer: int, key: bytes) -> bool:
        """Whether the registry shows that a key no longer signs for a peer."""
        ...

    @property
    def has_relay(self) -> bool | None:
        """Whether a relay is connected; nothing when none is wanted."""
        ...


@asynccontextmanager
async def open_carrier(
    settings: BridgeSettings,
    identity: Identity,
    answer: Handler,
    may_know: Callable[[int], bool],
    admission: Admission | None = None,
) -> AsyncIterator[Carrier]:
    """Open what the settings ask for, and close it in the end.

    Args:
        settings: of the bridge.
        identity: ours.
        answer: answers the questions of others.
        may_know: whether a twin is told where we can be dialled.
        admission: checks requests; by default with the rules of `settings`.

    Raises:
        LocalError: direct links are wanted and cannot be had.
    """
    from rmb_peer.bridges.node_carrier import NodeCarrier
    from rmb_peer.bridges.relay_carrier import RelayCarrier
    from rmb_peer.direct.quic import open_socket
    from rmb_peer.registry.credentials import Credentials
    from rmb_peer.registry.known_twins import open_known_twins
    from rmb_peer.registry.opening import open_registry
    from rmb_peer.transport.tickets import Tickets

    direct = settings.direct
    admission = admission or Admission(lambda: settings)
    async with AsyncExitStack() as stack:
        socket = None
        if direct is not None:
            # A node is known by its key. A twin says which key it has now, and nobody else can tell whose it is.
            seed = os.urandom(32) if settings.relays else identity.mini
            try:
                socket = await stack.enter_async_context(open_socket(seed, direct.listen, direct.iroh_relays))
            except CannotListen as error:
                if not direct.or_anywhere:
                    raise
                event(_LOG, logging.WARNING, "taking any free port", reason=str(error))
                socket = await stack.enter_async_context(open_socket(seed, ":0", direct.iroh_relays))
            own = socket.address()
            at = " ".join((*own.addresses, own.relay)).strip()
            event(_LOG, logging.INFO, "listening for direct links; the router is asked to forward the port", at=at)
            if direct.iroh_relays and not own.relay:
                event(_LOG, logging.WARNING, "no iroh relay answers", relays=" ".join(direct.iroh_relays))
        if settings.relays:
            known = await stack.enter_async_context(open_known_twins(settings.redis or settings.data))
            ticket_of = Tickets(settings.relay_ticket_file, settings.relays).of
            credentials = Credentials(identity.signer, settings.relays, ticket_of)
            registry = open_registry(settings.registry or "relay:", relays=settings.relays, credentials=credentials)
            stack.push_async_callback(registry.close)
            registry.remember(known)
            yield RelayCarrier(settings, identity, registry, answer, socket, may_know, ticket_of, admission)
        else:
            assert direct is not None, "a bridge has relays or direct links"
            assert socket is not None
            yield NodeCarrier(dict(direct.nodes), admission.guarded(answer), socket)

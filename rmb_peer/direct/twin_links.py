"""Direct links between twins, which last only as long as the signing keys that authorized them.

A twin announces its link key (the public key of its QUIC socket) in a signed request. When a key that could have signed
that request is revoked or expires, the link key is forgotten and its links are closed, whichever side dialled. A twin
that still has a valid key announces its link key again. The links of a deleted or suspended twin end at once.

There are no links with a partner's site, because they would outlive the relays' checks.
"""

import asyncio
import logging
import time
from collections.abc import Callable

from rmb_peer.direct.errors import NoDirectLink
from rmb_peer.direct.links import Links
from rmb_peer.direct.quic import Socket
from rmb_peer.direct.twins import AskThroughRelays, Twins
from rmb_peer.endpoint.answers import Answer
from rmb_peer.endpoint.checks import Arrival
from rmb_peer.endpoint.endpoint import Endpoint
from rmb_peer.protocol.twin import Twin
from rmb_peer.registry.cached import CachedRegistry, NotCached
from rmb_peer.runtime.concurrency.tasks import TaskGroup
from rmb_peer.runtime.logs import event, get_logger

CHECK_EVERY_S = 1.0
"""Seconds between checks for revoked or expired signing keys in the cached registry records.

Direct links that such a key authorized are closed.
"""

_UNKNOWN_SIGNER = b""
"""Placeholder for an unknown signing key of a twin that has sent its direct-link address.

The key is unknown if the twin's registry record is not cached. The placeholder matches no real key, so the twin must
send its address again once its record is known.
"""

_LOG = get_logger("direct")


class TwinLinks:
    """Direct QUIC links to other twins, whose addresses are exchanged through relays.

    A twin's links are closed when the signing key that authorized them is revoked or expires.

    Attributes:
        links: the link manager, for sending and serving requests.
    """

    def __init__(
        self,
        socket: Socket,
        endpoint: Endpoint,
        registry: CachedRegistry,
        tasks: asyncio.TaskGroup,
        command: str,
        ask: AskThroughRelays,
        may_know: Callable[[int], bool],
    ) -> None:
        """Start answering other twins' requests for this gateway's QUIC address. Call this before `endpoint` runs.

        Args:
            socket: the QUIC socket for dialling and listening.
            endpoint: receives those address requests through relays.
            registry: lists the twins' valid signing keys.
            tasks: the task group for the links' tasks.
            command: the command name of address requests.
            ask: sends an address request through relays.
            may_know: returns whether a twin may learn this gateway's address.
        """
        self._registry = registry
        self._renew = endpoint.renew_record
        self._command = command
        self._ask = ask
        self._signers: dict[int, set[bytes]] = {}
        self._guests = guests = endpoint.gate.guests.ids

        def may_link(twin: int) -> bool:
            return twin not in guests and may_know(twin)

        self._twins = Twins(endpoint.who.twin_id, socket.address, socket.relays, self._request_address, may_link)
        self.links = Links(socket, self._twins, tasks)
        endpoint.on_request(command, self._serve_address)
        registry.exclusions.listeners.append(self._close_excluded)
        registry.on_contradiction(self._close)

    async def run(self) -> None:
        """Accept direct links, and close those of twins whose signing key is revoked or expired, until cancelled."""
        async with TaskGroup() as tasks:
            tasks.create_task(self.links.run())
            while True:
                await asyncio.sleep(CHECK_EVERY_S)
                self._close_revoked()

    def close_if(self, is_unwanted: Callable[[int], bool]) -> None:
        """Close the links of the twins for which `is_unwanted` is true. They must ask for our address again."""
        for peer in [peer for peer in self._signers if is_unwanted(peer)]:
            self._close(peer)

    def _close_excluded(self, peer: int) -> None:
        if peer in self._registry.exclusions.current:
            self._close(peer)

    def _close(self, peer: int) -> None:
        self._twins.forget(peer)
        self.links.close(peer)

    def _close_revoked(self) -> None:
        for peer, signers in list(self._signers.items()):
            record = self._registry.peek(peer)
            if self._twins.key_of(peer) is None:
                del self._signers[peer]
            elif isinstance(record, NotCached):
                if self.links.is_open(peer):
                    self._renew(peer)
            elif not signers <= _valid_signers(record):
                event(_LOG, logging.INFO, "a signing key is no longer valid: closing direct links", twin=peer)
                del self._signers[peer]
                self._twins.forget(peer)
        # This includes links whose handshake was still running when their key was forgotten.
        self.links.close_unless(lambda peer, key: self._twins.key_of(peer) == key)

    def _note_signers(self, peer: int, *records: Twin | NotCached | None) -> None:
        signers = set[bytes]().union(*map(_valid_signers, records))
        self._signers.setdefault(peer, set()).update(signers or {_UNKNOWN_SIGNER})

    async def _request_address(self, peer: int, _command: str, own: bytes, timeout_s: float) -> bytes:
        if self._registry.network() is not None:
            await self._registry.get(peer)  # only its lookup may show that it is a guest
            if peer in self._guests:
                raise NoDirectLink("traffic with a partner's site stays on the relays")
        before = self._registry.peek(peer)
        address = await self._ask(peer, self._command, own, timeout_s)
        if exclusion := self._registry.exclusions.check(peer):  # since it responded
            raise exclusion.error()
        self._note_signers(peer, before, self._registry.peek(peer))
        return address

    async def _serve_address(self, request: Arrival) -> Answer:
        peer = request.source.twin
        if exclusion := self._registry.exclusions.check(peer):  # since the request was accepted
            raise exclusion.error()
        known = self._twins.key_of(peer)
        address, own = self._twins.told(peer, request.payload)
        self._note_signers(peer, request.sender)
        if known != address.key:
            self.links.close(peer)  # it has restarted
            self.links.retry_soon(peer)
        if address.call_back:
            self.links.reach(peer, address)
        return Answer(own)


def _valid_signers(record: Twin | NotCached | None) -> set[bytes]:
    return set(record.signers(int(time.time()))) if isinstance(record, Twin) else set()

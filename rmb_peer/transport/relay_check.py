"""A standby's check that it can sign in to a relay.

It uses a session name of its own, so it neither replaces the active process's connection nor reads its mailbox.
"""

import asyncio
import secrets
import time
from collections.abc import Awaitable, Callable, Sequence
from typing import NamedTuple

from websockets.exceptions import ConnectionClosed, InvalidStatus, WebSocketException

from rmb_peer import __version__
from rmb_peer.protocol.address import Address
from rmb_peer.protocol.errors import LocalError, OtherError
from rmb_peer.protocol.identity import Identity
from rmb_peer.protocol.link.outcomes import SUBPROTOCOL
from rmb_peer.protocol.names import relay_of_url
from rmb_peer.protocol.token import make_token
from rmb_peer.protocol.user_agent import user_agent
from rmb_peer.runtime.network.failures import why_unreachable
from rmb_peer.runtime.network.http_response import TICKET_HEADER
from rmb_peer.transport.auth import SignIn
from rmb_peer.transport.client_socket import ClientSocket, read_response
from rmb_peer.transport.close_reasons import is_twin_limit
from rmb_peer.transport.dialling import DIAL_S_MAX, dial
from rmb_peer.transport.driver import until_one_fails
from rmb_peer.transport.handshake_errors import understand
from rmb_peer.transport.negotiation import SubprotocolNegotiator

_FRAME_BYTES_MAX = 64 * 1024
_NO_TOKEN = frozenset({400, 401, 403})
"""HTTP statuses with which a working relay rejects a handshake that has no token."""


class Unreachable(NamedTuple):
    """Why a check failed, as untrusted text, and the seconds that the relay wants to pass before the next."""

    reason: str
    retry_after_s: float = 0.0


class RelayCheck:
    """Signs in to the relays, waits for the response to a ping, and disconnects.

    Attributes:
        urls: the relays to check, in that order.
    """

    def __init__(
        self,
        urls: Sequence[str],
        identity: Identity,
        ticket_of: Callable[[str], str | None],
        find_twin: Callable[[], Awaitable[int | None]],
        *,
        find_relays: Callable[[], Awaitable[list[str]]] | None = None,
    ) -> None:
        """Prepare the check.

        `find_twin` returns this process's twin id, or `None` if it would register a new one; a relay then only has to
        respond. It raises `LocalError` if the process could not start. `find_relays` returns the URLs to use in place
        of `urls`; it is called before the first check and after each failure. Only a site of a named network has it.
        """
        self._identity = identity
        self._ticket_of = ticket_of
        self._find_twin = find_twin
        self._session = f"standby-{secrets.token_hex(4)}"
        self._twin: int | None = None
        self._is_doubted = False
        """Whether a relay has rejected the twin id, which may have changed since it was looked up."""
        self._find_relays = find_relays
        self._agent = user_agent(__version__, partners=find_relays is not None)
        """The same as that of the active process, because a relay judges a site by its latest sign-in."""
        self._has_passed = False
        self._use(urls)

    def _use(self, urls: Sequence[str]) -> None:
        names = set(map(relay_of_url, urls))
        self._sign_ins = {url: SignIn(url, self._token, names - {relay_of_url(url)}) for url in urls}
        self._offers = {url: SubprotocolNegotiator((SUBPROTOCOL,), time.monotonic) for url in urls}
        self.urls = list(urls)

    async def run(self) -> Unreachable | None:
        """Return why no relay can be used, or `None` if one can. That one is tried first the next time."""
        if self._find_relays is not None and not self._has_passed:
            self._use(await self._find_relays())
        self._has_passed = False
        try:
            if self._twin is None or self._is_doubted:
                self._twin = await self._find_twin()
                self._is_doubted = False
        except LocalError as error:
            return Unreachable(error.detail if isinstance(error, OtherError) else str(error))
        failures = {}
        for url in tuple(self.urls):
            if (failure := await self._check(url)) is None:
                self.urls.sort(key=url.__ne__)
                self._has_passed = True
                return None
            failures[url] = failure
        reason = "; ".join(f"{url}: {failure.reason}" for url, failure in failures.items())
        return Unreachable(reason, min(failure.retry_after_s for failure in failures.values()))

    def _token(self, relay: str) -> str:
        assert self._twin is not None
        return make_token(self._identity.signer, Address(self._twin, self._session), int(time.time()), audience=relay)

    async def _check(self, url: str) -> Unreachable | None:
        sign_in = self._sign_ins[url]
        offer = self._offers[url]
        while True:
            offered = offer.make()
            target, headers = (url, {}) if self._twin is None else sign_in.request(offered)
            headers = {**headers, "User-Agent": self._agent}
            if ticket := self._ticket_of(url):
                headers[TICKET_HEADER] = ticket
            try:
                async with await dial(target, offered, _FRAME_BYTES_MAX, headers=headers) as socket:
                    sign_in.accepted(socket.answer)
                    await _ping(socket)
            except InvalidStatus as error:
                answer = read_response(error.response)
                if self._twin is None and answer.by_relay and answer.status in _NO_TOKEN:
                    return None
                if self._twin is not None and sign_in.other_way(answer):
                    continue
                offer.failed(error, False)
                self._is_doubted |= answer.by_relay
                rejection = understand(answer)
                return Unreachable(f"{rejection.event}: {rejection.reason}", rejection.wait_s)
            except ConnectionClosed as error:
                if error.rcvd is None or not is_twin_limit(error.rcvd.code, error.rcvd.reason):
                    return Unreachable(f"relay closed the connection: {error}")
            except (OSError, WebSocketException) as error:
                offer.failed(error, False)
                return Unreachable(why_unreachable(error))
            return None


async def _ping(socket: ClientSocket) -> None:
    """Wait for the response to a ping, because a relay may close a connection right after the handshake."""

    async def read() -> None:
        while True:
            await socket.recv()

    async def ping() -> None:
        await socket.ping(b"check")
        await responded.wait()

    responded = asyncio.Event()
    socket.pong_listeners.append(lambda _: responded.set())
    async with asyncio.timeout(DIAL_S_MAX):
        await until_one_fails(read(), ping())

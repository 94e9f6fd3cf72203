"""End-to-end health probe: sends a message through this relay as a client.

The probe opens a WebSocket to the relay's own port, authenticates, and sends an envelope to itself. A pong proves that
the envelope is stored. The probe then receives and acknowledges it, which deletes it.

The probe uses a twin id that no registry has. Its key is generated at startup and never leaves memory, so no other
client can authenticate as that twin. Only authentication knows the twin (`ProbeLookup`). Routing does not, so the twin
is reachable only through its connected session, whose name is unguessable.
"""

import secrets
from asyncio import timeout
from collections.abc import Callable

from aiohttp import ClientError, ClientSession, ClientWebSocketResponse, ClientWSTimeout, WSMsgType
from aiohttp.client_exceptions import WSServerHandshakeError

from rmb_peer.protocol.address import TWIN_ID_MAX, Address
from rmb_peer.protocol.envelope import parse_envelope
from rmb_peer.protocol.errors import RmbError
from rmb_peer.protocol.pb.envelope_pb2 import Envelope
from rmb_peer.protocol.signatures import make_signer
from rmb_peer.protocol.token import make_token
from rmb_peer.protocol.twin import Twin
from rmb_peer.registry.lookup import TwinLookup

PROBE_TWIN = TWIN_ID_MAX
"""Twin id used by the health probe, which sends test messages through the relay. Admission rules must allow it.

Registries never reach this id, because they count up from 1.
"""

PROBE_S_MAX = 5.0
"""Seconds allowed for one health check, in which the relay connects to itself and sends itself a test message.

Orchestrators rarely wait longer.
"""

_SEED_BYTES = 32
_CLOSE_S_MAX = 1.0
_PING = b"stored?"


class ProbeFailed(Exception):
    """Error for a probe message that did not make the round trip.

    Attributes:
        step: the step that failed: connect, sign in, store, deliver or confirm.
    """

    def __init__(self, step: str, reason: str) -> None:
        super().__init__(reason)
        self.step = step


class ProbeIdentity:
    """The key and address with which the probe, the relay's own health-check client, authenticates to the relay.

    Attributes:
        owner: the probe's twin and session id.
        twin: the record against which the probe's token is verified.
    """

    def __init__(self, seed: bytes | None = None) -> None:
        """Generate the signing key and random session name with which the relay's health-check client connects.

        Args:
            seed: 32 bytes for the key; random by default. Relay processes that share a port need the same seed, because
                the client's connection may reach any of them.
        """
        self._signer = make_signer(seed or secrets.token_bytes(_SEED_BYTES), "ed25519")
        self.owner = Address(PROBE_TWIN, f"probe-{secrets.token_hex(16)}")
        self.twin = Twin(PROBE_TWIN, self._signer.account, frozenset(), None)

    def token(self, now_s: int) -> str:
        """Return the signed JWT with which the health probe, a test client inside the relay, authenticates to the
        relay.
        """
        return make_token(self._signer, self.owner, now_s)


class ProbeLookup:
    """A registry wrapper that lets the relay's health-check client authenticate without being registered."""

    def __init__(self, registry: TwinLookup, identity: ProbeIdentity) -> None:
        """Wrap `registry` so that lookups also find `identity`, the twin of the relay's health-check client.

        Use this wrapper only to authenticate connections, never to route messages.
        """
        self._registry = registry
        self._identity = identity
        self.peek = registry.peek

    async def get(self, twin_id: int) -> Twin | None:
        return self._identity.twin if twin_id == PROBE_TWIN else await self._registry.get(twin_id)


class Probe:
    """The relay's health-check client, which connects to the relay and sends itself test messages, one at a time."""

    def __init__(
        self, identity: ProbeIdentity, url: str, *, now_s: Callable[[], float], clock: Callable[[], float]
    ) -> None:
        """Create the probe.

        Args:
            identity: the probe's key and address.
            url: this relay's own URL, `ws://host:port`; its certificate is not verified.
            now_s: returns the Unix time in seconds.
            clock: returns monotonic seconds.
        """
        self._identity = identity
        self._url = url
        self._now_s = now_s
        self._clock = clock
        self._step = ""

    async def __call__(self) -> float:
        """Send one probe message through the relay, and return the seconds from sending to receiving.

        Raises:
            ProbeFailed: with the step that failed.
        """
        self._step = "connect"
        try:
            async with timeout(PROBE_S_MAX):
                return await self._round_trip()
        except TimeoutError:
            raise ProbeFailed(self._step, f"not done within {PROBE_S_MAX:g} s") from None
        except WSServerHandshakeError as error:
            raise ProbeFailed("sign in", f"answered with status {error.status}") from None
        except (ClientError, OSError, RmbError) as error:
            raise ProbeFailed(self._step, str(error) or type(error).__name__) from None

    async def _round_trip(self) -> float:
        url = f"{self._url}/?{self._identity.token(int(self._now_s()))}"
        closing = ClientWSTimeout(ws_close=_CLOSE_S_MAX)
        async with (
            ClientSession() as session,
            session.ws_connect(url, autoping=False, ssl=False, timeout=closing) as ws,
        ):
            self._step = "store"
            envelope = self._envelope()
            began_s = self._clock()
            await ws.send_bytes(envelope.SerializeToString())
            await ws.ping(_PING)
            return await self._await_return(ws, envelope.uid) - began_s

    def _envelope(self) -> Envelope:
        envelope = Envelope(uid=secrets.token_hex(16), timestamp=int(self._now_s()), expiration=int(PROBE_S_MAX))
        self._identity.owner.write_to(envelope.source)
        self._identity.owner.write_to(envelope.destination)
        envelope.request.command = "relay.probe"
        return envelope

    async def _await_return(self, ws: ClientWebSocketResponse, uid: str) -> float:
        """Wait until the relay has stored and delivered the test envelope `uid`, and this client has acknowledged it.

        The steps may complete in any order. Return the monotonic time at which the envelope arrived.
        """
        missing = ["store", "deliver", "confirm"]
        arrived_s = 0.0
        while missing:
            self._step = missing[0]
            message = await ws.receive()
            if message.type is WSMsgType.PONG and message.data == _PING and "store" in missing:
                missing.remove("store")
            elif message.type is WSMsgType.PING:
                await ws.pong(message.data)
                if "deliver" not in missing and "confirm" in missing:
                    missing.remove("confirm")  # TCP keeps the order, so this pong is read before our Close
            elif message.type is WSMsgType.BINARY:
                envelope = parse_envelope(message.data)
                if envelope.uid != uid or "deliver" not in missing:
                    continue  # left over from an earlier probe
                if envelope.WhichOneof("message") == "error":
                    raise ProbeFailed(self._step, envelope.error.message)
                arrived_s = self._clock()
                missing.remove("deliver")
                await ws.ping()  # the relay follows with one of its own, whose pong confirms the envelope
            elif message.type in (WSMsgType.CLOSE, WSMsgType.CLOSING, WSMsgType.CLOSED, WSMsgType.ERROR):
                why = f"{message.data} {message.extra or ''}".strip()
                raise ProbeFailed(self._step, f"the connection was closed: {why}")
        return arrived_s

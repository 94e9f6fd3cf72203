"""The HTTP transport: sends envelopes to one remote relay, one `POST /` each (spec rmb 6.8).

Envelopes for one destination are sent sequentially, different destinations concurrently. When the relay fails as a
whole, no further posts are started.
"""

import asyncio
import time
from collections.abc import Callable, Mapping, Sequence
from typing import Any

import aiohttp
from aiohttp import hdrs

from relay.directory.addresses import AddressForbidden
from relay.federation.address_policy import AddressPolicy
from relay.federation.expected_responses import ExpectedResponses
from relay.federation.outbound.certificate import certificate_failure
from relay.federation.outbound.post_responses import REJECTED, outcome_of
from relay.federation.outbound.transport import PostResult, QueuedEnvelope, Rejected, RelayTransport, TryAgain
from relay.federation.resolver import CheckedResolver
from relay.federation.web_proxy import RelayConnector
from rmb_peer.protocol.envelope import destination_of, parse_envelope
from rmb_peer.protocol.errors import InvalidPayloadData
from rmb_peer.runtime.concurrency.tasks import TaskGroup
from rmb_peer.runtime.network.http_response import TEXT_CHARS_MAX, HttpResponse

BYTES_PER_S = 256 * 1024
"""Upload speed, in bytes per second, that is assumed for the timeout of an HTTP POST.

The timeout is extended by the time that the envelope takes to upload at this speed.
"""

BODY_BYTES_MAX = 4 * TEXT_CHARS_MAX
"""Maximum number of bytes read from the body of another relay's response to a post; enough for one line of text."""

IDLE_S = 75.0
"""Seconds for which an idle HTTP connection to another relay is kept open.

This relay's own HTTP server uses the same timeout.
"""

FAILURES_MAX = 3
"""Number of consecutive failed HTTP POSTs after which a remote relay counts as failing for all destination twins."""

Sign = Callable[[str, bytes], Mapping[str, str]]
"""A function that returns the authentication headers of a post, given the remote relay's name and the body."""


def open_session(places: AddressPolicy, connect_s_max: float) -> aiohttp.ClientSession:
    """Create the pooled HTTP client for requests to other relays. Its resolver enforces the address policy."""
    connector = RelayConnector(
        resolver=CheckedResolver(places),
        use_dns_cache=False,  # so that every connection uses a checked address
        keepalive_timeout=IDLE_S,
        limit=0,  # concurrency is limited per relay
    )
    return aiohttp.ClientSession(
        connector=connector,
        timeout=aiohttp.ClientTimeout(total=None, sock_connect=connect_s_max, connect=2 * connect_s_max),
        headers={hdrs.USER_AGENT: "rmb-relay"},
        cookie_jar=aiohttp.DummyCookieJar(),
        auto_decompress=False,
        trust_env=False,
    )


class PostTransport(RelayTransport):
    """A transport that sends each envelope to one remote relay as an HTTP POST."""

    def __init__(
        self,
        name: str,
        session: aiohttp.ClientSession,
        places: AddressPolicy,
        *,
        parallel: int,
        answer_s_max: float,
        sign: Sign | None = None,
        requests: ExpectedResponses | None = None,
        now_s: Callable[[], float] = time.time,
    ) -> None:
        """Prepare to send envelopes to one remote relay as HTTP POST requests.

        Args:
            name: the remote relay's name.
            session: the HTTP client, from `open_session`; the caller closes it.
            places: maps relay names to URLs, and rejects denied names and non-public addresses.
            parallel: the maximum number of concurrent posts.
            answer_s_max: the timeout of one post.
            sign: returns the authentication headers; `None` sends unsigned posts.
            requests: records each request before it is posted, so that its response may arrive unsigned.
            now_s: returns Unix seconds.
        """
        self._name = name
        self._session = session
        self._places = places
        self._parallel = parallel
        self._answer_s_max = answer_s_max
        self._sign = sign
        self._requests = requests
        self._now_s = now_s
        self._failures = 0
        self._relay_failure: TryAgain | None = None

    async def deliver(self, batch: Sequence[QueuedEnvelope]) -> Sequence[PostResult]:
        try:
            url = self._places.url(self._name)
        except AddressForbidden as error:
            return [Rejected("forbidden", REJECTED + str(error))] * len(batch)
        self._failures = 0
        self._relay_failure = None
        outcomes: dict[str, PostResult] = {}
        lanes = iter(_lanes(batch))
        async with TaskGroup() as tasks:
            for _ in range(self._parallel):
                tasks.create_task(self._work(url, lanes, outcomes))
        later = self._relay_failure or TryAgain("failing", f"relay {self._name} did not accept an earlier message")
        return [outcomes.get(queued.id, later) for queued in batch]

    async def close(self) -> None:
        """Do nothing: the HTTP session is shared by all transports."""

    async def _work(self, url: str, lanes: Any, outcomes: dict[str, PostResult]) -> None:
        for lane in lanes:
            for queued in lane:
                if self._relay_failure is not None:
                    return
                if self._requests is not None:
                    await self._requests.note(queued.data, queued.expires_at_s)
                outcome = await self._post(url, queued.data)
                outcomes[queued.id] = outcome
                if isinstance(outcome, TryAgain):
                    self._record_failure(outcome)
                    break
                self._failures = 0

    def _record_failure(self, outcome: TryAgain) -> None:
        """Count a failed HTTP POST, and stop sending the current batch if the remote relay is failing for all twins.

        An error response may affect one destination twin only. A timeout, a connection error or a "busy" response
        affects them all.
        """
        self._failures += 1
        if outcome.reason not in ("failing", "garbage") or self._failures >= FAILURES_MAX:
            self._relay_failure = outcome

    async def _post(self, url: str, data: bytes) -> PostResult:
        headers = dict(self._sign(self._name, data)) if self._sign else {}
        headers[hdrs.CONTENT_TYPE] = "application/octet-stream"
        tls = self._places.tls(self._name)
        try:
            async with (
                asyncio.timeout(self._answer_s_max + len(data) / BYTES_PER_S),
                self._session.post(url, data=data, headers=headers, allow_redirects=False, ssl=tls) as answer,
            ):
                return outcome_of(self._name, await read_answer(answer, BODY_BYTES_MAX), self._now_s())
        except AddressForbidden as error:  # raised by the resolver
            return Rejected("forbidden", REJECTED + str(error))
        except (aiohttp.ClientError, OSError, ValueError) as error:  # TimeoutError is an OSError
            failure = self._failed(error)
        if failure.reason == "cut" and url.startswith("http:"):
            return await self._certificate_at(url) or failure
        return failure

    async def _certificate_at(self, url: str) -> TryAgain | None:
        """Check whether a relay closed a plain connection because it uses TLS, with a certificate that is rejected."""
        try:
            async with (
                asyncio.timeout(self._answer_s_max),
                self._session.head(url.replace("http:", "https:", 1), allow_redirects=False),
            ):
                return None
        except (aiohttp.ClientError, OSError, ValueError, AddressForbidden) as error:
            return certificate_failure(self._name, error)

    def _failed(self, error: Exception) -> TryAgain:
        name = self._name
        if (failure := certificate_failure(name, error)) is not None:
            return failure
        if isinstance(error, aiohttp.ConnectionTimeoutError):
            return TryAgain("unreachable", f"relay {name} cannot be reached: no connection in time")
        if isinstance(error, TimeoutError):
            return TryAgain("timeout", f"relay {name} did not answer in time")
        if isinstance(error, aiohttp.ClientConnectorSSLError):
            return TryAgain("unreachable", f"relay {name} cannot be trusted: its certificate is not valid for it")
        if isinstance(error, aiohttp.ClientConnectorDNSError):
            return TryAgain("unreachable", f"relay {name} cannot be reached: its name is unknown")
        if isinstance(error, aiohttp.ClientConnectorError):
            return TryAgain(
                "unreachable", f"relay {name} cannot be reached: {error.os_error.strerror or 'no connection'}"
            )
        if isinstance(error, aiohttp.ServerDisconnectedError | OSError):
            return TryAgain("cut", f"relay {name} broke the connection off")
        return TryAgain("garbage", f"relay {name} does not answer like a relay")


def _lanes(batch: Sequence[QueuedEnvelope]) -> list[list[QueuedEnvelope]]:
    """Group a batch by destination twin, preserving order."""
    lanes: dict[int, list[QueuedEnvelope]] = {}
    for queued in batch:
        lanes.setdefault(twin_of(queued.data), []).append(queued)
    return list(lanes.values())


def twin_of(data: bytes) -> int:
    """Return the destination twin id of a serialised envelope, or 0 if it cannot be parsed."""
    try:
        return destination_of(parse_envelope(data)).twin
    except InvalidPayloadData:
        return 0


async def read_answer(response: aiohttp.ClientResponse, bytes_max: int) -> HttpResponse:
    """Read an HTTP response with at most `bytes_max` bytes of its body; close the connection if the body is longer."""
    body = bytearray()
    async for chunk in response.content.iter_any():
        body += chunk
        if len(body) > bytes_max:
            response.close()
            break
    return HttpResponse.read(response.status, response.headers.items(), body[:bytes_max])

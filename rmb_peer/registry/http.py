"""A JSON-over-HTTP client with time and size limits."""

import logging
from dataclasses import dataclass, field
from typing import Any

import aiohttp
import orjson

from rmb_peer.registry.errors import RegistryUnavailable
from rmb_peer.registry.read_limits import PageBudget, parse_body, read_body
from rmb_peer.registry.session import Session, failed_at_proxy, open_session
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.runtime.network.failures import hidden_cause, proxy_unreachable
from rmb_peer.runtime.network.http_response import HttpResponse
from rmb_peer.runtime.network.proxies import ProxyFailed
from rmb_peer.runtime.network.relay_trust import PinMismatch, current_trust, mismatch_behind

CONNECT_S_MAX = 5.0
"""Timeout in seconds for connecting to a registry server: enough for several round trips around the world."""

TOTAL_S_MAX = 10.0
"""Timeout in seconds for a whole HTTP request to a registry server, until its response is complete."""

ANSWER_BYTES_MAX = 64 * 1024
"""Default maximum size of a registry's HTTP response. One twin record needs at most about 1.5 KiB."""

_TEXT_CHARS_MAX = 300
_LOG = get_logger("registry")


@dataclass(frozen=True, slots=True)
class Reply:
    """An HTTP response with its parsed JSON body.

    Attributes:
        status: the HTTP status.
        body: the parsed JSON, or `None` if the body is not JSON.
        heard: the raw response.
    """

    status: int
    body: Any
    heard: HttpResponse = field(default=HttpResponse(0, {}), repr=False)

    @property
    def provisional(self) -> bool:
        """Whether the registry marks the twin id in this response as provisional.

        Such an id is hidden from others until its twin has connected to the relay with an admission ticket.
        """
        return isinstance(self.body, dict) and self.body.get("provisional") is True

    @property
    def error(self) -> str | None:
        """The server's error message, sanitised for logs and terminals; `None` if there is none."""
        text = self.body.get("error") if isinstance(self.body, dict) else None
        if not isinstance(text, str):
            return None
        return "".join(c if c.isprintable() else " " for c in text[:_TEXT_CHARS_MAX])


class JsonClient:
    """A pooled HTTP client for JSON requests to URLs under `base`. See `open_session` for `terse`."""

    def __init__(
        self, base: str, *, connect_s: float = CONNECT_S_MAX, total_s: float = TOTAL_S_MAX, terse: bool = False
    ) -> None:
        self._terse = terse
        self.base = base
        self._connect_s = connect_s
        self._total_s = total_s
        self._session: Session | None = None
        self._trust = current_trust()  # that of the client's owner, whichever task sends the first request
        self._closed = False

    async def request(
        self,
        method: str,
        path: str,
        *,
        query: dict[str, str] | None = None,
        body: dict[str, Any] | None = None,
        answer_bytes_max: int = ANSWER_BYTES_MAX,
        held_back_s: float = 0.0,
        headers: dict[str, str] | None = None,
        budget: PageBudget | None = None,
    ) -> Reply:
        """Send one request and return its response. Redirects are not followed.

        `held_back_s` is added to the timeout, for long polling. The request first waits for its `budget`.

        Raises:
            RegistryUnavailable: no response in time, an oversized one, or one from a proxy instead of the relay.
        """
        if budget is not None:
            await budget.start_request()
        if self._closed:
            raise RegistryUnavailable("the registry was closed")
        if self._session is None:  # lazily, because a session needs a running loop
            try:
                with self._trust.applied():
                    self._session = open_session(self.base, terse=self._terse)
            except (ProxyFailed, PinMismatch) as error:
                raise RegistryUnavailable(f"{self.base} cannot be reached: {error}") from error
        session = self._session
        data = None if body is None else orjson.dumps(body)
        if body is not None:
            headers = {"Content-Type": "application/json", **(headers or {})}
        timeout = aiohttp.ClientTimeout(total=self._total_s + held_back_s, sock_connect=self._connect_s)
        try:
            async with session.client.request(
                method,
                self.base + path,
                params=query,
                data=data,
                headers=headers,
                allow_redirects=False,
                timeout=timeout,
                proxy_headers=session.proxy_headers,
            ) as response:
                answer = await read_body(response, self.base, answer_bytes_max, budget)
        except TimeoutError as error:
            raise RegistryUnavailable(f"{self.base} did not answer in time") from error
        except session.failures as error:
            cause = mismatch_behind(error) or hidden_cause(error) or error
            shown = proxy_unreachable(cause) if failed_at_proxy(cause, self.base) else cause
            raise RegistryUnavailable(self._trust.failure_text(self.base, shown)) from cause
        event(_LOG, logging.DEBUG, "registry answered", method=method, path=path, status=response.status)
        heard = HttpResponse.read(response.status, response.headers.items(), answer)
        reply = Reply(response.status, parse_body(answer, self.base), heard)
        if reply.body is None and answer and not heard.by_relay:
            raise RegistryUnavailable(f"a web server answered in place of {self.base}: {heard.text}")
        return reply

    async def close(self) -> None:
        """Close the connection pool. Idempotent."""
        self._closed = True
        session, self._session = self._session, None
        if session is not None:
            await session.client.close()

"""The JSON responses of the registry's REST API, and the status of each error."""

from collections.abc import Awaitable, Callable, Iterable, Mapping
from typing import Any

import orjson
from aiohttp import web

from relay.registry.access import NotAMember
from relay.registry.errors import TwinDeleted
from rmb_peer.protocol.errors import BadRequest, InvalidSignature
from rmb_peer.registry.credentials import SCHEME
from rmb_peer.registry.errors import RegistryUnavailable

Handler = Callable[[web.Request], Awaitable[web.Response]]

_RETRY_AFTER_S = 2  # while Redis is unavailable; an embedded one restarts faster


class Rejected(Exception):
    """Exception that carries a 4xx JSON error response."""

    def __init__(self, status: int, text: str, headers: Mapping[str, str] | None = None, **fields: Any) -> None:
        super().__init__(text)
        self.response = json_response(status, {"error": text, **fields}, headers)


def with_error_responses(handler: Handler) -> Handler:
    """Wrap a handler so that expected exceptions become JSON error responses with the matching status."""

    async def answer(request: web.Request) -> web.Response:
        try:
            return await handler(request)
        except Rejected as error:
            return error.response
        except NotAMember as error:
            referral = {"entries": [entry.to_json() for entry in error.entries]} if error.entries else {}
            return json_response(401, {"error": error.detail, **referral}, {"WWW-Authenticate": SCHEME})
        except TwinDeleted as error:
            return json_response(403, {"error": error.detail, "deleted": True})
        except BadRequest as error:
            return json_response(400, {"error": str(error)})
        except InvalidSignature as error:
            return json_response(403, {"error": f"not signed by the key of this account: {error.detail}"})
        except RegistryUnavailable as error:
            return json_response(503, {"error": error.detail}, {"Retry-After": str(_RETRY_AFTER_S)})

    return answer


def twins_response(records: list[bytes], **fields: Any) -> web.Response:
    """Build a `{"twins": […]}` response by concatenating stored JSON records. Parsing them would block the relay."""
    rest = orjson.dumps(fields)[1:] if fields else b"}"
    return raw_json_response(200, b'{"twins":[' + b",".join(records) + b"]" + (b"," if fields else b"") + rest)


def json_array(items: Iterable[bytes]) -> orjson.Fragment:
    """Return encoded JSON values as an array for a field of a response, without parsing them."""
    return orjson.Fragment(b"[" + b",".join(items) + b"]")


def json_response(status: int, body: dict[str, Any], headers: Mapping[str, str] | None = None) -> web.Response:
    """Build a response with `body` as JSON."""
    return raw_json_response(status, orjson.dumps(body), headers)


def raw_json_response(status: int, body: bytes, headers: Mapping[str, str] | None = None) -> web.Response:
    """Build a response from encoded JSON, which must not be cached."""
    return web.Response(
        status=status,
        body=body,
        content_type="application/json",
        headers={"Cache-Control": "no-store", **(headers or {})},
    )

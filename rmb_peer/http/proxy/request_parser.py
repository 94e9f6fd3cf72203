"""aiohttp's parser in Python, for the proxy's clients. The one in C rejects uncommon methods and URLs.

Before aiohttp 3.14.4, it allowed request smuggling.
"""

import asyncio
from typing import TYPE_CHECKING, Any

from aiohttp import StreamReader, http_parser, web, web_protocol
from aiohttp.http_exceptions import BadHttpMessage, BadHttpMethod

from rmb_peer.http.internals import has_private, overrides_fit, takes

if TYPE_CHECKING:
    from aiohttp.http_parser import HttpRequestParserPy
else:
    HttpRequestParserPy = getattr(http_parser, "HttpRequestParserPy", object)

_OPTIONS = "max_line_size", "max_field_size", "payload_exception", "auto_decompress", "max_msg_queue_size"
_TLS_HANDSHAKE = b"\x16"


class RequestParser(HttpRequestParserPy):
    """The parser of one client's connection.

    Attributes:
        last_body: the body of the latest request.
    """

    def __init__(self, handler: web.RequestHandler, read_bytes: int, line_bytes_max: int) -> None:
        super().__init__(
            handler, asyncio.get_running_loop(), read_bytes, max_line_size=line_bytes_max,
            max_field_size=line_bytes_max, payload_exception=web.RequestPayloadError, auto_decompress=False,
            max_msg_queue_size=web_protocol.MAX_MSG_QUEUE_SIZE,
        )  # fmt: skip
        self._is_started = False
        self.last_body: StreamReader | None = None

    @property
    def is_complete(self) -> bool:
        """Whether the last request needs no further bytes."""
        return not self._upgraded and (self.last_body is None or self.last_body.is_eof())

    def feed_data(self, data: bytes, *args: Any, **options: Any) -> Any:
        if not self._is_started and data.startswith(_TLS_HANDSHAKE):  # it need not contain a line end
            raise BadHttpMethod
        self._is_started = True
        try:
            messages, is_upgraded, rest = super().feed_data(data, *args, **options)
            for message, _ in messages:
                _ = message.url.host  # aiohttp decodes it later, where nothing handles an error
        except ValueError:  # also for a length with thousands of digits
            raise BadHttpMessage("Invalid host or length") from None
        if messages:
            self.last_body = messages[-1][1]
        return messages, is_upgraded, rest

    def parse_headers(self, lines: list[bytes]) -> Any:
        """Accept a repeated `User-Agent`. The further ones are only in the raw headers, which the service gets."""
        further = [number for number, line in enumerate(lines) if line[:11].lower() == b"user-agent:"][1:]
        headers, raw, *rest = super().parse_headers([line for n, line in enumerate(lines) if n not in further])
        for number in further:
            raw += super().parse_headers([lines[number], b""])[1]
        return headers, raw, *rest


def replace_parser(handler: web.RequestHandler, read_bytes: int, line_bytes_max: int) -> RequestParser | None:
    """Give a connection this parser and return it, unless this version of aiohttp does not allow that."""
    needed = (http_parser, "HttpRequestParserPy"), (web_protocol, "MAX_MSG_QUEUE_SIZE"), (handler, "_parser")
    if not all(has_private(owner, name) for owner, name in needed):
        return None
    if not (
        takes(HttpRequestParserPy, "__init__", 3, *_OPTIONS)
        and overrides_fit(RequestParser, "feed_data", "parse_headers")
    ):
        return None
    parser = RequestParser(handler, read_bytes, line_bytes_max)
    if not (has_private(parser, "_upgraded") and has_private(handler, "_request_count")):
        return None
    handler._parser = parser
    return parser

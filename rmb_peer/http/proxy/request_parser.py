"""aiohttp's parser in Python, for the proxy's clients. The one in C rejects uncommon methods and URLs."""

import asyncio
from typing import Any

from aiohttp import StreamReader, web, web_protocol
from aiohttp.http_exceptions import BadHttpMethod
from aiohttp.http_parser import HttpRequestParserPy

_TLS_HANDSHAKE = b"\x16"


class RequestParser(HttpRequestParserPy):
    """The parser of one client's connection."""

    def __init__(self, handler: web.RequestHandler, read_bytes: int, line_bytes_max: int) -> None:
        """Replace the parser of `handler`."""
        queue_max = getattr(web_protocol, "MAX_MSG_QUEUE_SIZE", None)  # the limit of pipelined requests, if it has one
        options: dict[str, Any] = {} if queue_max is None else {"max_msg_queue_size": queue_max}
        super().__init__(
            handler, asyncio.get_running_loop(), read_bytes, max_line_size=line_bytes_max,
            max_field_size=line_bytes_max, payload_exception=web.RequestPayloadError, auto_decompress=False, **options,
        )  # fmt: skip
        self._is_started = False
        self._last_body: StreamReader | None = None
        setattr(handler, "_request_parser" if hasattr(handler, "_request_parser") else "_parser", self)

    @property
    def is_complete(self) -> bool:
        """Whether the last request needs no further bytes."""
        return not self._upgraded and (self._last_body is None or self._last_body.is_eof())

    def feed_data(self, data: bytes, *args: Any, **options: Any) -> Any:
        if not self._is_started and data.startswith(_TLS_HANDSHAKE):  # it need not contain a line end
            raise BadHttpMethod
        self._is_started = True
        messages, is_upgraded, rest = super().feed_data(data, *args, **options)
        if messages:
            self._last_body = messages[-1][1]
        return messages, is_upgraded, rest

    def parse_headers(self, lines: list[bytes]) -> Any:
        """Accept a repeated `User-Agent`. The further ones are only in the raw headers, which the service gets."""
        further = [number for number, line in enumerate(lines) if line[:11].lower() == b"user-agent:"][1:]
        headers, raw, *rest = super().parse_headers([line for n, line in enumerate(lines) if n not in further])
        return headers, (*raw, *((lines[n][:10], lines[n][11:].strip(b" \t")) for n in further)), *rest

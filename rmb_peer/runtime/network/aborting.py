"""Dropping an asyncio connection at once."""

import asyncio
import contextlib


def abort(transport: asyncio.WriteTransport) -> None:
    """Abort a connection that may be closed already.

    After a second `close`, asyncio's TLS transport raises `AttributeError` instead. Its own shutdown timeout then ends
    the connection.
    """
    with contextlib.suppress(AttributeError):
        transport.abort()

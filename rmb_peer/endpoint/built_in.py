"""The built-in `rmb.` commands, which every endpoint handles itself (spec rmb 5.8)."""

import orjson

from rmb_peer import __version__
from rmb_peer.endpoint.answers import Answer
from rmb_peer.endpoint.checks import Arrival
from rmb_peer.protocol.errors import UnknownBuiltin

VERSION_LIFETIME_S = 300
"""Lifetime of the response to rmb.version (spec rmb 5.8)."""


async def answer_built_in(request: Arrival) -> Answer:
    """Respond to a built-in command such as `rmb.version`.

    Raises:
        UnknownBuiltin: there is no such command. Unlike with the Rust gateway, the caller gets this error (spec rmb
            10.13).
    """
    command = request.envelope.request.command
    if command != "rmb.version":
        raise UnknownBuiltin(command)
    return Answer(orjson.dumps(__version__), "application/json", VERSION_LIFETIME_S)

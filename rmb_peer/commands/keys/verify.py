"""`rmb-peer keys verify`: verifies that a twin signed a request (spec sealed 7)."""

import argparse
import json
import sys
from typing import TYPE_CHECKING

from rmb_peer.commands.keys.change import PROG, add_twin_flags
from rmb_peer.commands.shared.command_line import EXIT_FAILED, EXIT_OK, complain
from rmb_peer.commands.twin.common import default_relays, open_named, optional_identity, told_failures
from rmb_peer.runtime.display.printable import printable

if TYPE_CHECKING:
    from rmb_peer.protocol.pb.envelope_pb2 import Envelope

REQUEST_BYTES_MAX = 64 * 1024 * 1024
"""Maximum bytes read from standard input for the request whose signature is to be verified.

The largest request fits, even as base64 text encoded in UTF-16.
"""


def add_verify(action: argparse.ArgumentParser) -> None:
    """Add the flags of `keys verify` to its argument parser, and set the function that runs the command."""
    add_twin_flags(action)
    action.set_defaults(run=lambda arguments: told_failures(lambda: _verify(arguments), PROG))


async def _verify(arguments: argparse.Namespace) -> int:
    from rmb_peer.protocol.errors import InvalidSignature
    from rmb_peer.protocol.sealed.proofs import check_proof
    from rmb_peer.protocol.ss58 import encode_account

    raw = sys.stdin.buffer.read(REQUEST_BYTES_MAX)
    request, signature, key = _read(raw)
    source = request.source.twin
    command = request.request.command
    try:
        proof = check_proof(request, request.plain, signature, key)
    except InvalidSignature:
        complain(PROG, "the signature does not match: this is not the request that was signed")
        return EXIT_FAILED
    if not _json_is_payload(raw, request.plain):
        complain(PROG, "`json` differs from `dat`, and only `dat` is signed: remove `json` to verify the rest")
        return EXIT_FAILED
    registry = open_named(arguments, arguments.relay or default_relays(), optional_identity(arguments))
    try:
        twin = await registry.get(source)
    finally:
        await registry.close()
    if twin is None or key not in twin.signers(request.timestamp):
        complain(PROG, f"{encode_account(key)} signed it, but the record of twin {source} does not list that key now")
        return EXIT_FAILED
    if arguments.json:
        print(json.dumps({"twin": source, "cmd": command, "dst": proof["dst"], "key": encode_account(key)}))
    else:
        print(printable(f"twin {source} signed this request for {command} to twin {proof['dst']}"))
    return EXIT_OK


def _json_is_payload(raw: bytes, payload: bytes) -> bool:
    """Return whether the field `json` of a request is absent, or has the same value as the signed payload."""
    from rmb_peer.queues.codec import lenient_json

    fields = lenient_json.object_of(raw) or {}
    try:
        return "json" not in fields or bool(fields["json"] == lenient_json.value_of(payload))
    except (ValueError, RecursionError):
        return False


def _read(raw: bytes) -> "tuple[Envelope, bytes, bytes]":
    """Parse a signed request in the JSON form that a service pops from Redis.

    Returns the request as an envelope, and the sender's signature and public key from its `proof` field.
    """
    from rmb_peer.protocol.address import Address
    from rmb_peer.protocol.errors import BadRequest
    from rmb_peer.protocol.pb.envelope_pb2 import Envelope
    from rmb_peer.queues.codec import lenient_json
    from rmb_peer.queues.codec.json_fields import U64_MAX, integer, optional_text, payload, text

    fields = lenient_json.object_of(raw) or {}
    proof = fields.get("proof")
    if not isinstance(proof, dict):
        raise BadRequest("standard input must be a request as its service popped it, as JSON with `proof`")
    try:
        request = Envelope(
            uid=text(fields, "ref"),
            timestamp=integer(fields, "now", U64_MAX),
            expiration=integer(fields, "exp", U64_MAX),
            schema=optional_text(fields, "shm"),
            tags=optional_text(fields, "tag"),
            plain=payload(fields),
        )
        request.request.command = text(fields, "cmd")
        Address.parse(text(fields, "src")).write_to(request.source)
        Address.parse(text(proof, "dst")).write_to(request.destination)
        return request, bytes.fromhex(text(proof, "signature")), bytes.fromhex(text(proof, "key"))
    except ValueError as error:
        raise BadRequest(f"the request cannot be read: {error}") from None

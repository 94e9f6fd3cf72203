"""`rmb-relay invite --relay`: creates the invitation with which another relay joins a named network."""

import argparse
import json
import secrets
import time

from relay.commands.common import EXIT_OK, complain
from relay.commands.network import network_in
from relay.network.invitations import other_relays
from relay.network.relay_invitations import RelayInvitations
from relay.store.client import Store
from rmb_peer.protocol.directory.fields import COMMON
from rmb_peer.protocol.directory.state import Directory
from rmb_peer.protocol.invitation import Invitation
from rmb_peer.runtime.files.secret_output import print_secret

UNNAMED = "relay"
"""The name under which an invitation without `--for` is listed and revoked."""


async def invite_relay(flags: argparse.Namespace, store: Store, ticket_bytes: int) -> int:
    """Store and print an invitation for a relay at a primary, and return the exit code."""
    network = await network_in(store)
    assert network is not None
    await (writer := network.writer).store.catch_up(directory := Directory(), COMMON)
    own = directory.relays[writer.relay_key]
    ticket = secrets.token_urlsafe(ticket_bytes)
    name = flags.name or UNNAMED
    now_s = int(time.time())
    with_key = not flags.without_key
    until_s = None if flags.expires is None else now_s + flags.expires
    await RelayInvitations(store, writer).add(ticket, name, now_s, until_s, with_key=with_key)
    key = writer.network.key
    known = writer.network.known
    others = other_relays(directory, own.key)
    text = Invitation(
        own.url, own.key, tls_pin=own.tls_pin, network_key=key, known=known, relay_ticket=ticket, others=others
    ).text()
    fields = {"invitation": text, "for": name, "relay": own.url, "until_s": until_s, "once": True, "with_key": with_key}
    print_secret("rmb-relay invite", json.dumps(fields) if flags.json else text, flags.output)
    if not flags.json:
        secret = "; it gives the network's key to the first relay that uses it, so keep it secret" * with_key
        complain("invite", f"start the new relay with `rmb-relay --join INVITATION --domain HOST:PORT`{secret}")
    return EXIT_OK

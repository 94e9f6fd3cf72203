"""`rmb-relay partner list`: shows the partners of a named network."""

import argparse

from relay.commands.common import EXIT_OK
from relay.commands.network import OpenNetwork
from rmb_peer.protocol.directory.facts import COMMON
from rmb_peer.protocol.directory.state import Directory


async def run(flags: argparse.Namespace, network: OpenNetwork) -> int:
    """Print the partners, or only `flags.partner`, and return the exit code."""
    await network.writer.store.catch_up(directory := Directory(), COMMON)
    for partner in directory.partners.known.values():
        if partner.is_active and flags.partner in (None, partner.name):
            print(partner.name)
    return EXIT_OK

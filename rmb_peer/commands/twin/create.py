"""`rmb-peer twin create`: registers a twin for an account."""

import argparse

from rmb_peer.commands.shared.command_line import EXIT_OK
from rmb_peer.commands.twin.common import (
    RELAY_DEFAULT,
    add_write_flags,
    default_relays,
    open_named,
    print_twin,
    read_identity,
    relay_names,
    told_failures,
)


def add_create(parser: argparse.ArgumentParser) -> None:
    """Add the flags of `twin create`."""
    add_write_flags(parser, f"relay of the twin; repeatable, up to 4 (default {RELAY_DEFAULT})")
    parser.add_argument(
        "--accept-terms",
        nargs=2,
        metavar=("LINK", "HASH"),
        help="tfchain: accept the network's terms and conditions, read at LINK; HASH is the document's hash, "
        "as md5sum prints it",
    )


def create(arguments: argparse.Namespace) -> int:
    """Run `twin create`: register a twin and print its record. Return the exit code."""
    return told_failures(lambda: _create(arguments))


async def _create(arguments: argparse.Namespace) -> int:
    from rmb_peer.protocol.errors import BadRequest
    from rmb_peer.registry.errors import RegistryRefused
    from rmb_peer.registry.tfchain.registry import TfchainRegistry
    from rmb_peer.registry.tfchain.terms import Terms

    identity = read_identity(arguments)
    relays = arguments.relay or default_relays()
    registry = open_named(arguments, relays, identity)
    try:
        names = relay_names(registry, relays)
        key = None if arguments.plain else identity.public_key
        if isinstance(registry, TfchainRegistry):
            terms = None if arguments.accept_terms is None else Terms(*arguments.accept_terms).check()
            twin = await registry.create(identity.signer, names, key, terms)
        elif arguments.accept_terms is not None:
            raise BadRequest("--accept-terms is for tfchain only: give --substrate")
        else:
            known = await registry.get_by_account(identity.account)
            if known is not None:
                raise RegistryRefused(
                    f"this account has twin {known.id} already: change it with `rmb-peer twin update`"
                )
            twin = await registry.put(identity.signer, names, key)
    finally:
        await registry.close()
    print_twin(twin, arguments.json)
    return EXIT_OK

"""`rmb-peer twin update`: change the record of a twin."""

import argparse

from rmb_peer.commands.shared.command_line import EXIT_OK
from rmb_peer.commands.twin.common import (
    add_write_flags,
    default_relays,
    open_named,
    print_twin,
    read_identity,
    relay_names,
    told_failures,
)


def add_update(parser: argparse.ArgumentParser) -> None:
    """Add the flags of `twin update`."""
    add_write_flags(parser, "relay of the twin; repeatable, up to 4 (default: those of the site, else of the record)")


def update(arguments: argparse.Namespace) -> int:
    """Run `twin update`: change the twin's record and print it. Return the exit code."""
    return told_failures(lambda: _update(arguments))


async def _update(arguments: argparse.Namespace) -> int:
    from rmb_peer.registry.errors import RegistryRefused

    identity = read_identity(arguments)
    registry = open_named(arguments, arguments.relay or default_relays(), identity, writes=True)
    try:
        known = await registry.get_by_account(identity.account)
        if known is None:
            raise RegistryRefused("this account has no twin: create one with `rmb-peer twin create`")
        if known.account != identity.account:
            raise RegistryRefused(f"this is a working key of twin {known.id}: only its root can change the record")
        # In a named network, a site's settings name only the relays with which it began.
        is_outdated = registry.network() is not None and getattr(arguments, "is_relay_of_site", False)
        names = relay_names(registry, arguments.relay) if arguments.relay and not is_outdated else known.relays
        twin = await registry.put(identity.signer, names, None if arguments.plain else identity.public_key)
    finally:
        await registry.close()
    print_twin(twin, arguments.json)
    return EXIT_OK

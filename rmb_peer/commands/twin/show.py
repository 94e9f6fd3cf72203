"""`rmb-peer twin show`: look up one twin."""

import argparse
from pathlib import Path
from typing import TYPE_CHECKING

from rmb_peer.commands.shared.command_line import EXIT_FAILED, EXIT_OK, add_config_flag, complain, select_redis
from rmb_peer.commands.twin.common import (
    PROG,
    RELAY_DEFAULT,
    RELAY_VARIABLE,
    account_type,
    add_identity_flags,
    add_registry_flags,
    default_relays,
    open_named,
    optional_identity,
    print_twin,
    told_failures,
    twin_or_name,
)
from rmb_peer.queues.database.redis_url import REDIS_VARIABLE
from rmb_peer.runtime.configuration.relay_values import relay_url
from rmb_peer.runtime.configuration.setting_values import several, variable
from rmb_peer.runtime.configuration.settings import flag_type

if TYPE_CHECKING:
    from rmb_peer.protocol.twin import Twin
    from rmb_peer.registry.base import Registry

LOOK_UP_S_MAX = 60.0
"""Overall timeout in seconds for looking up a twin in the registry.

It is rarely reached, because the registry client's own timeouts are shorter.
"""


def add_show(show: argparse.ArgumentParser) -> None:
    """Add the flags of `twin show`."""
    who = show.add_mutually_exclusive_group(required=True)
    who.add_argument("id", metavar="TWIN", type=twin_or_name, nargs="?", help="twin id, or site name")
    who.add_argument("--account", metavar="ACCOUNT", type=account_type, help="account as SS58 text or 64 hex digits")
    add_registry_flags(show)
    show.add_argument(
        "--relay",
        metavar="URL",
        type=flag_type(relay_url),
        help=f"relay whose registry to use; also the variable {RELAY_VARIABLE} (default {RELAY_DEFAULT})",
    )
    show.add_argument(
        "-r",
        "--redis",
        metavar="URL",
        help="compare with the key pinned by the gateway on this Redis; also the variable RMB_REDIS",
    )
    add_config_flag(show, _select_redis)
    add_identity_flags(show)
    show.add_argument("--json", action="store_true", help="print one JSON object")


def _select_redis(arguments: argparse.Namespace) -> None:
    """Select the Redis whose pinned keys are compared; none unless a flag, a variable or a site names one."""
    if arguments.redis or arguments.config or variable(REDIS_VARIABLE):
        select_redis(PROG, arguments, is_administrative=True)


def show(arguments: argparse.Namespace) -> int:
    """Run `twin show`: look up a twin and print its record. Return the exit code."""
    return told_failures(lambda: _show_found(arguments))


async def _show_found(arguments: argparse.Namespace) -> int:
    twin = await _look_up(arguments)
    if twin is not None:
        print_twin(twin, arguments.json)
        return EXIT_OK
    if arguments.json:
        print("null")
    else:
        kind = "the name" if isinstance(arguments.id, str) else "id"
        what = f"{kind} {arguments.id}" if arguments.id else "this account"
        complain(PROG, f"there is no twin with {what}")
    return EXIT_FAILED


async def _look_up(arguments: argparse.Namespace) -> "Twin | None":
    import asyncio

    from rmb_peer.commands.shared.site_registry import with_pins_of
    from rmb_peer.registry.errors import RegistryUnavailable

    registry = open_named(
        arguments, list(several(arguments.relay or default_relays()[:1])), optional_identity(arguments)
    )
    try:
        async with asyncio.timeout(LOOK_UP_S_MAX), with_pins_of(PROG, registry, arguments.redis):
            if isinstance(arguments.id, str):
                return await _named(registry, arguments.id, arguments.config)
            if arguments.id is not None:
                return await registry.get(arguments.id)
            return await registry.get_by_account(arguments.account)
    except TimeoutError:
        raise RegistryUnavailable(f"no response within {LOOK_UP_S_MAX:g} s") from None
    finally:
        await registry.close()


async def _named(registry: "Registry", name: str, config: Path | None) -> "Twin | None":
    """Return the twin that a name stands for at this site. Like any first use, this pins the name."""
    from rmb_peer.commands.shared.site_registry import resolve_name
    from rmb_peer.gateway.configuration.config import load_site
    from rmb_peer.registry.errors import NameOfGroup, UnknownGuest, UnknownName

    try:
        twin_id = await resolve_name(registry, name, None if config is None else load_site(config))
    except (NameOfGroup, UnknownGuest):
        raise
    except UnknownName:
        return None
    if (view := registry.network()) is not None and (refusal := view.guests.refusal(twin_id)) is not None:
        raise UnknownGuest(str(refusal))
    return await registry.get(twin_id)

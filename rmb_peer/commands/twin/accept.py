"""`rmb-peer twin accept`: makes a gateway trust a twin's registry record that conflicts with the one it remembers.

A record conflicts if it has another account, or an older version, than the gateway has stored (pinned) for that twin.
A site name conflicts if the registry gives it to another twin or key than the pinned one.
"""

import argparse
import json
from collections.abc import Awaitable, Callable
from contextlib import nullcontext
from pathlib import Path
from typing import TYPE_CHECKING

from rmb_peer.commands.shared.command_line import (
    EXIT_FAILED,
    EXIT_OK,
    EXIT_USAGE,
    add_redis_flag,
    complain,
    print_fields,
    redis_unreachable,
)
from rmb_peer.commands.shared.store import EXIT_NO_STORE
from rmb_peer.commands.twin.common import PROG, twin_or_name
from rmb_peer.runtime.configuration.site_files import named_config, nearby_config
from rmb_peer.runtime.files.directory_owner import running_as_owner

if TYPE_CHECKING:
    from rmb_peer.registry.known_twins import Change, KnownTwins
    from rmb_peer.registry.name_pins import NamePin
    from rmb_peer.registry.pins import Pin


def add_accept(parser: argparse.ArgumentParser) -> None:
    """Add the flags of `twin accept`."""
    who = parser.add_mutually_exclusive_group(required=True)
    who.add_argument("id", metavar="TWIN", type=twin_or_name, nargs="?", help="twin id, or site name")
    who.add_argument(
        "--all",
        action="store_true",
        help="delete all pinned keys and names after the registry was recreated; then restart the gateway",
    )
    who.add_argument(
        "--new-address",
        action="store_true",
        help="end the warning that the registry's address has changed, and keep all pins; then restart the gateway",
    )
    add_store_flags(parser)


def add_store_flags(parser: argparse.ArgumentParser) -> None:
    """Add the flags that say where the pins are, and `--json`."""
    add_redis_flag(parser, is_administrative=True)
    parser.add_argument(
        "--data", metavar="FOLDER", type=Path, help="data directory of a bridge or client without Redis"
    )
    parser.add_argument("--json", action="store_true", help="print one JSON object")


def accept(arguments: argparse.Namespace) -> int:
    """Run `twin accept`: trust a twin's changed key in place of the remembered (pinned) one. Return the exit code.

    With `--all`, forget the pinned keys of all twins instead.
    """
    return with_pins(arguments, _accept)


def with_pins(
    arguments: argparse.Namespace, action: Callable[["KnownTwins", argparse.Namespace], Awaitable[int]]
) -> int:
    """Run `action` on the pins that the flags select, and return its exit code or that for an unusable store."""
    import asyncio

    from rmb_peer.protocol.errors import BadRequest
    from rmb_peer.registry.errors import RegistryUnavailable
    from rmb_peer.registry.known_twins import FILE, open_known_twins
    from rmb_peer.store.errors import reason_of
    from rmb_peer.store.library import AWAY

    async def run() -> int:
        if arguments.data is not None and not (arguments.data / FILE).exists():
            raise OSError(f"there is no {FILE} in {arguments.data}: give the bridge's `data` directory")
        async with open_known_twins(arguments.data or arguments.redis) as known:
            try:
                return await action(known, arguments)
            except RegistryUnavailable as error:
                raise OSError(error.detail) from None

    try:
        with running_as_owner(arguments.data, (FILE,)) if arguments.data else nullcontext():
            return asyncio.run(run())
    except BadRequest as error:
        complain(PROG, str(error))
        return EXIT_USAGE
    except (*AWAY, ValueError) as error:
        reason = str(error) if isinstance(error, ValueError) else reason_of(error)
        complain(PROG, str(error) if arguments.data else redis_unreachable(arguments.redis, reason))
        return EXIT_NO_STORE


async def _accept(known: "KnownTwins", arguments: argparse.Namespace) -> int:
    if arguments.all:
        return await _forget(known, arguments.json)
    if arguments.new_address:
        await known.accept_address()
        print(json.dumps({"forgotten": 0}) if arguments.json else "the address is accepted: restart the gateway now")
        return EXIT_OK
    if isinstance(arguments.id, str):
        return await _accept_name(known, arguments.id, arguments)
    return await _accept_twin(known, arguments.id, f"twin {arguments.id}", arguments.json)


async def _accept_twin(known: "KnownTwins", twin: int | None, what: str, as_json: bool) -> int:
    if twin is None or not (changes := await known.accept(twin)):
        complain(PROG, f"{what} has no pending change to accept")
        return EXIT_FAILED
    for change in changes:
        _print(twin, change, as_json)
    return EXIT_OK


async def _accept_name(known: "KnownTwins", name: str, arguments: argparse.Namespace) -> int:
    """Accept the name's new twin; if it has none, the changed record of the twin that the name stands for."""
    from rmb_peer.registry.errors import TwinChanged

    try:
        changes = await known.name_pins().accept(name)
    except TwinChanged as error:
        complain(PROG, error.detail)
        return EXIT_FAILED
    if not changes:
        from rmb_peer.commands.shared.pinned_names import pinned_ids
        from rmb_peer.gateway.configuration.config import load_site

        site = named_config(arguments.config) or nearby_config()
        ids = await pinned_ids(known) | ({} if site is None else load_site(site).local_names)
        return await _accept_twin(known, ids.get(name), f"the name {name}", arguments.json)
    for before, now in changes:
        if arguments.json:
            print(json.dumps({"name": name, "before": name_fields(before), "now": name_fields(now)}))
        else:
            print_fields({"name": name, "was": str(before or "unknown"), "is now": str(now)})
    return EXIT_OK


def name_fields(pin: "NamePin | None") -> dict[str, str | int] | None:
    """Return the `--json` fields of a name's pin."""
    return None if pin is None else {"id": pin.twin_id, "account_hex": pin.account.hex()}


async def _forget(known: "KnownTwins", as_json: bool) -> int:
    forgotten = await known.forget()
    print(json.dumps({"forgotten": forgotten}) if as_json else f"{forgotten} twins forgotten: restart the gateway now")
    return EXIT_OK


def _print(twin: int, change: "Change", as_json: bool) -> None:
    if as_json:
        print(json.dumps({"id": twin, "before": _fields(change.before), "now": _fields(change.now)}))
        return
    print_fields({"twin": str(twin), "was": _shown(change.before), "is now": _shown(change.now)})


def _fields(pin: "Pin | None") -> dict[str, str | int] | None:
    return None if pin is None else {"account_hex": pin.account.hex(), "version": pin.version}


def _shown(pin: "Pin | None") -> str:
    from rmb_peer.protocol.fingerprint import fingerprint

    return "unknown" if pin is None else f"{fingerprint(pin.account)}, version {pin.version}"

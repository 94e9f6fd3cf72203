"""`rmb-relay twins ...`: manages the twins in the registry that a relay hosts, and suspends twins from using the relay.

The command works directly on Redis and needs no running relay. A running relay applies changes within seconds.
"""

import argparse
import asyncio
import os
import shlex
import time
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

import orjson

from relay.commands.common import EXIT_FAILED, EXIT_OK, complain, make_parser, print_table
from relay.commands.reach import what_else
from relay.commands.relay_locator import LOCATOR_HELP, find_relay
from relay.commands.store import add_store_flags, no_store, opened_store
from relay.registry.store import RegistryStore
from relay.signin.admission import parse_twin
from relay.signin.invitations import Invitations
from relay.signin.suspensions import Suspensions
from relay.store import keys
from relay.store.answers import answer_of
from relay.store.client import STORE_ERRORS, Store
from rmb_peer.protocol.site_names import is_site_name, twin_label, twin_labels
from rmb_peer.protocol.ss58 import decode_account, encode_account
from rmb_peer.protocol.twin_record import SignedTwin
from rmb_peer.registry.errors import RegistryRefused, RegistryUnavailable
from rmb_peer.runtime.configuration.settings import flag_type

PAGE = 1000
"""Number of twin records read from the registry at a time when listing them."""

_EXAMPLES = f"""\
examples:
  rmb-relay twins list --data /var/lib/rmb-relay
  rmb-relay twins add 5DAprR72N6s7AWGwN7TzV9MyuyGk9ifrq8kVxoXG9EYWpic4
  rmb-relay twins suspend lisbon 12 --redis redis://10.0.0.5:6379

In a named network, the changes reach all its relays and sites, and `delete` is final, like `rmb-relay remove`.
{LOCATOR_HELP}"""

_HELP = {
    "list": "list all twins by id, with their accounts, relays and names",
    "add": "assign twin ids to accounts, even if self-registration is closed",
    "suspend": "suspend twins: they cannot connect or send, at any relay that uses the registry hosted here",
    "resume": "lift the suspension or deletion of twins",
    "delete": "delete twins and free their names; their ids and keys stay out until `resume` or `add`",
    "detach": "turn the replica of a shared registry into a standalone one; first run the relay with --registry none",
}


def main(argv: Sequence[str]) -> int:
    """Run `rmb-relay twins`.

    Args:
        argv: the arguments after `twins`.

    Returns:
        0 on success, 1 if Redis cannot be used or a twin does not exist, 2 for a usage error.
    """
    parser = build_parser()
    flags = parser.parse_args(argv)
    find_relay(parser, flags)
    try:
        return asyncio.run(_run(flags))
    except RegistryRefused as error:
        complain("twins", str(error))
    except BrokenPipeError:
        raise
    except (*STORE_ERRORS, RegistryUnavailable, ValueError) as error:
        complain("twins", no_store(flags, error))
    return EXIT_FAILED


def build_parser() -> argparse.ArgumentParser:
    """Build the argument parser of `rmb-relay twins` and its actions."""
    parser = make_parser("twins", "List, add, suspend and delete the twins of this relay's registry.", _EXAMPLES)
    commands = parser.add_subparsers(dest="command", required=True, metavar="COMMAND")
    for name, text in _HELP.items():
        command = commands.add_parser(name, help=text, description=text[0].upper() + text[1:] + ".")
        if name == "add":
            kind = flag_type(decode_account)
            command.add_argument("account", nargs="+", type=kind, help="public key, as SS58 or in hex")
        elif name not in ("list", "detach"):
            read, what = (
                (_site_or_account, "site names, twin ids or accounts")
                if name == "delete"
                else (_site, "site names or twin ids")
            )
            command.add_argument("twin", nargs="+", metavar="TWIN", type=flag_type(read), help=what)
        add_store_flags(command)
        command.add_argument("--json", action="store_true", help="print only JSON on standard output")
    return parser


def _site(text: str) -> int | str:
    return text if is_site_name(text) else parse_twin(text)


def _site_or_account(text: str) -> int | str | bytes:
    with suppress(ValueError):
        return decode_account(text)
    return _site(text)


async def _run(flags: argparse.Namespace) -> int:
    async with opened_store(flags, writes=flags.command != "list") as store:
        if flags.command != "detach" and await answer_of(store.exists(keys.NETWORK)):
            from relay.commands.network import open_network
            from relay.commands.network_twins import run_twins

            return await run_twins(flags, await open_network(store))
        registry = RegistryStore(store)
        suspensions = Suspensions(store)
        if flags.command == "list":
            return await _list(flags, registry, suspensions)
        if flags.command == "detach":
            return await _detach(flags, store)
        if await answer_of(store.exists(keys.AGREED_POSITION)):
            from relay.registry.replicated.registry import NO_DELETING, ReplicatedRegistry

            if flags.command == "delete":
                raise RegistryRefused(NO_DELETING)
            socket = await answer_of(store.hget(keys.AGREED_POSITION, "socket"))
            registry = ReplicatedRegistry(store, Path(os.fsdecode(socket or b"")))
        if flags.command == "add":
            return await _add(flags, registry, suspensions)
        return await _change(flags, store, registry, suspensions)


async def _detach(flags: argparse.Namespace, store: Store) -> int:
    if await answer_of(store.hget(keys.AGREED_POSITION, "whole")) != b"1":
        raise RegistryRefused("this Redis has no complete replica of a shared registry; nothing was changed")
    if await answer_of(store.exists(keys.NETWORK)):
        raise RegistryRefused("a named network cannot leave its px cluster; nothing was changed")
    await answer_of(store.delete(keys.AGREED_POSITION, keys.REGISTRY_FEED))
    print('{"command":"detach"}' if flags.json else "the registry is this relay's own: start it with --registry hosted")
    return EXIT_OK


async def _add(flags: argparse.Namespace, registry: RegistryStore, suspensions: Suspensions) -> int:
    try:
        for account in flags.account:
            twin = await registry.exclusions.deleted_twin(account)
            if twin is not None and await registry.exclusions.deleted_account(twin) == account:
                await _resume([twin], registry, suspensions)
                complain("twins", f"twin {twin} was deleted, and is let in again")
        ids = {encode_account(account): (await registry.claim(account)).id for account in flags.account}
    except RegistryUnavailable as error:
        complain("twins", error.detail)
        return EXIT_FAILED
    if flags.json:
        print(orjson.dumps(ids).decode())
        return EXIT_OK
    for account, twin in ids.items():
        print(f"{account} is twin {twin}; with --admission list it needs --admit {twin}={account}, too")
    return EXIT_OK


async def _resume(twins: list[int], registry: RegistryStore, suspensions: Suspensions) -> None:
    await suspensions.resume(twins)
    for twin in twins:
        await registry.exclusions.readmit(twin)


async def _change(flags: argparse.Namespace, store: Store, registry: RegistryStore, suspensions: Suspensions) -> int:
    ids = {site: await _id_of(site, registry) for site in flags.twin if not isinstance(site, bytes)}
    accounts = {await _id_of_account(site, store, registry): site for site in flags.twin if isinstance(site, bytes)}
    twins = list(dict.fromkeys([*ids.values(), *accounts]))
    names = {twin: signed.name for twin, signed in (await registry.signed_names(twins)).items()}
    missing: list[int] = []
    if flags.command == "resume":
        await _resume(twins, registry, suspensions)
    else:
        await suspensions.suspend(twins)  # which closes their sessions
    if flags.command == "delete":
        for twin, account in accounts.items():
            await registry.exclusions.delete_claim(twin, account)
        missing = [twin for twin in twins if not await registry.delete(twin) and twin not in accounts]
    done = {"suspend": "suspended", "resume": "resumed", "delete": "deleted"}[flags.command]
    if flags.json:
        fields = {"command": flags.command, "twins": twins, "without_record": missing}
        print(orjson.dumps(fields | {"names": names}, option=orjson.OPT_NON_STR_KEYS).decode())
    else:
        for twin in twins:
            print(twin_label(twin, names), "had no record, and is suspended" if twin in missing else f"is {done}")
    reaches_all, advice = await what_else(store, flags.command, twins)
    if advice and not reaches_all:
        complain("twins", f"this applies to this relay only; {advice}")
    elif flags.command == "delete":
        await _warn_of_new_keys(store, twins)
    return EXIT_FAILED if missing else EXIT_OK


async def _warn_of_new_keys(store: Store, twins: list[int]) -> None:
    """Say if the owner of a deleted twin could join with a new key, which no relay can tell from a new site's."""
    invitations = Invitations(store, time.time)
    if (about := await invitations.about()) is not None and about.admission == "open":
        complain("twins", "this relay is open, so anyone can still join with a new key (see --admission)")
        return
    for name in await invitations.still_open(twins):
        revoke = f"`rmb-relay invite --revoke {shlex.quote(name)}`"
        complain("twins", f"the invitation that was used still admits new keys: {revoke} ends it, for all its twins")


async def _id_of_account(account: bytes, store: Store, registry: RegistryStore) -> int:
    """Return an account's twin id. An unknown account gets one, so that it can be deleted before it registers."""
    reaches_all, advice = await what_else(store, "delete", ())
    if advice and not reaches_all:
        raise RegistryRefused(f"this relay hosts no registry, so nothing was changed; {advice}")
    known = await registry.exclusions.deleted_twin(account) or await registry.id_of_signer(account)
    return known or (await registry.claim(account)).id


async def _id_of(site: int | str, registry: RegistryStore) -> int:
    """Return the twin that an argument stands for. Sites choose their names, so one that has moved is ambiguous."""
    if isinstance(site, int):
        return site
    twin = await registry.id_of_name(site)
    if former := [other for other in await registry.former_holders(site) if other != twin]:
        holder = "no twin" if twin is None else f"twin {twin}"
        raise RegistryRefused(
            f"{holder} has the name {site}, and {twin_labels(former, {})} had it before; nothing was changed. Give the "
            "twin id"
        )
    if twin is None:
        raise RegistryRefused(
            f"this relay has no site named {site}; nothing was changed. `rmb-relay twins list` shows its names. If "
            "the registry is elsewhere, give the twin id"
        )
    return twin


async def _list(flags: argparse.Namespace, registry: RegistryStore, suspensions: Suspensions) -> int:
    suspended = await suspensions.twins()
    rows: list[dict[str, Any]] = []
    after: int | None = 0
    while after is not None:
        records, after = await registry.record_page(after, PAGE)
        twins = [SignedTwin.from_json(orjson.loads(record)).twin for record in records]
        names = await registry.signed_names([twin.id for twin in twins])
        for twin in twins:
            account = encode_account(twin.account)
            relays = sorted(twin.relays)
            row = {"twin": twin.id, "account": account, "relays": relays, "suspended": twin.id in suspended}
            rows.append(row | {"name": names[twin.id].name} if twin.id in names else row)
    listed = {row["twin"] for row in rows}
    without = sorted(suspended - listed)
    for twin_id in without:
        deleted = {"deleted": True} if await registry.exclusions.deleted_twin(twin_id) else {}
        rows.append({"twin": twin_id, "account": None, "relays": [], "suspended": True, **deleted})
    if flags.json:
        print(orjson.dumps(rows).decode())
        return EXIT_OK
    named = any("name" in row for row in rows)
    heads = ("twin", "account", "relays", *(["name"] if named else []), "")
    print_table(heads, [_cells(row, named) for row in rows], {0})
    return EXIT_OK


def _cells(row: dict[str, Any], named: bool) -> tuple[str, ...]:
    """Return the columns printed for a twin: its id, account, relays, name if `named`, and its state."""
    name = [row.get("name", "-")] if named else []
    state = "deleted" if "deleted" in row else "suspended" if row["suspended"] else ""
    return str(row["twin"]), row["account"] or "-", ", ".join(row["relays"]) or "-", *name, state

"""What the subcommands for a named network share: their flags, access to the network, and error reporting."""

import argparse
import asyncio
import os
import pwd
import time
from collections.abc import Awaitable, Callable, Sequence
from contextlib import nullcontext
from typing import NamedTuple

import orjson

from relay.commands.common import EXIT_FAILED, complain
from relay.commands.relay_locator import find_relay
from relay.commands.store import add_store_flags, no_store, opened_store, started_store
from relay.directory.history.wording import shortened
from relay.directory.identity import read_network
from relay.directory.store import DirectoryStore
from relay.directory.writer import DirectoryWriter
from relay.network.changes import Outcome, SiteChanges
from relay.signin.admission import parse_twin
from relay.signin.invitations import Invitations
from relay.store import keys
from relay.store.answers import answer_of
from relay.store.client import STORE_ERRORS, Store
from rmb_peer.protocol.directory.facts import Relay
from rmb_peer.protocol.errors import BadRequest
from rmb_peer.protocol.site_names import check_site_name, is_site_name, twin_labels
from rmb_peer.registry.errors import RegistryRefused, RegistryUnavailable
from rmb_peer.runtime.configuration.setting_values import variable
from rmb_peer.runtime.display.error_text import without_wire_prefix

EXIT_CODES = "Exit codes: 0 on success, 1 if the command was rejected or Redis cannot be used, 2 for a usage error."

USER_BYTES_MAX = 64

NO_NETWORK = (
    "this relay is not in a named network. Restart it with `--network NAME`, which keeps its twins, or use "
    "`rmb-relay twins`"
)


class OpenNetwork(NamedTuple):
    """A relay's Redis, and the writer for its network. `writer.store` is the directory, `writer.network` the keys."""

    store: Store
    writer: DirectoryWriter

    @property
    def changes(self) -> SiteChanges:
        """The operator's changes to sites."""
        return SiteChanges(self.store, self.writer)


def unix_user() -> str:
    """Return who runs this command: the real user, also while root works as another. With sudo: `alice as root`."""
    try:
        user = pwd.getpwuid(os.getuid()).pw_name
    except KeyError:  # usual in a container
        user = f"uid {os.getuid()}"
    names = dict.fromkeys((variable("SUDO_USER") or user, user))
    return " as ".join(shortened(name, USER_BYTES_MAX) for name in names)


async def writable_directory(store: Store) -> DirectoryStore:
    """Return the directory in a relay's Redis. That of a px member is changed through its log."""
    if not await answer_of(store.exists(keys.AGREED_POSITION)):
        return DirectoryStore(store)
    from relay.network.replicated.registry import directory_for_commands

    return await directory_for_commands(store)


async def network_in(store: Store) -> OpenNetwork | None:
    """Return the network of the relay that uses this Redis; `None` if it is in none."""
    if (network := await read_network(store)) is None:
        return None
    if (about := await Invitations(store, time.time).about()) is None:
        raise RegistryRefused("no relay has finished starting with this Redis: start the relay first")
    own = Relay(bytes.fromhex(about.key), about.url)
    name = "" if about.at_home else own.name  # the directory's may come from a thief who has moved this relay
    writer = DirectoryWriter(await writable_directory(store), network, own.key, user=unix_user(), relay_name=name)
    return OpenNetwork(store, writer)


async def open_network(store: Store) -> OpenNetwork:
    """Like `network_in`, but raise `RegistryRefused` if the relay is in no network."""
    if (network := await network_in(store)) is None:
        raise RegistryRefused(NO_NETWORK)
    return network


def add_network_flags(parser: argparse.ArgumentParser) -> None:
    """Add the flags that name a relay, and `--json`."""
    add_store_flags(parser)
    parser.add_argument("--json", action="store_true", help="print only JSON on standard output")


def run_in_network(
    name: str,
    parser: argparse.ArgumentParser,
    argv: Sequence[str],
    run: Callable[[argparse.Namespace, OpenNetwork], Awaitable[int]],
    *,
    if_stopped: bool = False,
    writes: bool = True,
) -> int:
    """Parse the arguments of `rmb-relay NAME`, open the relay's network, and return the exit code of `run`.

    A `RegistryRefused`, a failure of Redis and the lack of a network are printed, and give the exit code 1.
    With `if_stopped`, the command also works on the embedded Redis of a relay that does not run.
    `writes` is for `opened_store`; the subcommand `list` and `--dry-run` never write.
    """
    flags = parser.parse_args(argv)
    find_relay(parser, flags)
    writes = writes and getattr(flags, "command", None) != "list" and not getattr(flags, "dry_run", False)

    async def opened() -> int:
        async with (
            started_store(name, flags) if if_stopped else nullcontext(),
            opened_store(flags, writes=writes) as store,
        ):
            return await run(flags, await open_network(store))

    try:
        return asyncio.run(opened())
    except RegistryRefused as error:
        complain(name, str(error))
    except BrokenPipeError:
        raise
    except (*STORE_ERRORS, RegistryUnavailable, ValueError) as error:
        complain(name, no_store(flags, error))
    return EXIT_FAILED


def read_site(text: str) -> int | str:
    """Parse a site's name or twin id."""
    return text if is_site_name(text) else parse_twin(text)


def read_name(text: str) -> str:
    """Parse a site's name."""
    try:
        return check_site_name(text)
    except BadRequest as error:
        raise ValueError(without_wire_prefix(str(error))) from None


def read_group(text: str) -> str:
    """Parse a group's name, which may start with `@`."""
    if not is_site_name(group := text.removeprefix("@")):
        raise ValueError(f"{ascii(text)[:80]} is not a group name: use a-z, 0-9 and -, starting with a letter")
    return group


def report(
    command: str, flags: argparse.Namespace, outcomes: Sequence[Outcome], texts: tuple[str, str], **fields: object
) -> None:
    """Print the result of a change. `texts` describe a site that has changed, and one that has not."""
    if flags.json:
        sites = [{"twin": one.twin, "name": one.name, "changed": one.is_changed} for one in outcomes]
        print(orjson.dumps({**fields, "sites": sites}).decode())
    for one in outcomes:
        if not flags.json:
            print(one.label, texts[not one.is_changed])
        if one.former_holders:
            complain(
                command, f"{one.name} is twin {one.twin}; {twin_labels(one.former_holders, {})} had that name before"
            )

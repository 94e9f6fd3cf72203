"""Access to a relay's Redis for subcommands, through `--config`, `--data` or `--redis`."""

import argparse
import shutil
from collections.abc import AsyncIterator
from contextlib import aclosing, asynccontextmanager, suppress
from functools import partial

from redis.exceptions import ResponseError

from relay.commands.common import complain
from relay.commands.relay_locator import add_locator_flags
from relay.directory.store import KEY_REPLACED, KeyReplaced
from relay.registry.errors import NoAgreement
from relay.store.client import STORE_ERRORS, Store, connect, detect_cluster
from relay.store.keys import REPLICAS
from rmb_peer.embedded.folder import EmbeddedServerFailed
from rmb_peer.embedded.valkey import STORE_FOLDER, EmbeddedValkey
from rmb_peer.embedded.valkey_socket import checked_url_in
from rmb_peer.store.replica_setting import has_replicas, with_replicas

ANSWER_S_MAX = 30.0
"""Timeout in seconds for one Redis command; generous, to allow for a slow disk."""


def add_store_flags(parser: argparse.ArgumentParser) -> None:
    """Add the `--redis`, `--config` and `--data` flags to `parser`. After parsing, call `find_relay`."""
    parser.add_argument("-r", "--redis", metavar="URL", help="URL of the relay's Redis, if it is not embedded")
    add_locator_flags(parser)


@asynccontextmanager
async def opened_store(flags: argparse.Namespace, *, writes: bool = False) -> AsyncIterator[Store]:
    """Yield a client for the Redis given by `--redis` or `--data`.

    With `writes`, it waits for as many replicas as the relay does, unless the URL has its own number.

    Raises:
        ValueError: the Redis URL is invalid, or the socket is another user's.
    """
    url = flags.redis or checked_url_in(flags.data)
    client_of = partial(connect, cluster=await detect_cluster(url, ANSWER_S_MAX), timeout_s=ANSWER_S_MAX, once=True)
    if writes and flags.redis and not has_replicas(url):
        async with aclosing(client_of([url])) as client:
            if replicas := await client.get(REPLICAS):
                url = with_replicas(url, int(replicas))
    async with aclosing(client_of([url])) as client:
        yield client


@asynccontextmanager
async def started_store(command: str, flags: argparse.Namespace) -> AsyncIterator[None]:
    """Run the embedded Redis of a stopped relay during the block.

    Raises:
        ValueError: it does not start, or the socket is another user's.
    """
    if flags.redis or not (flags.data / STORE_FOLDER).exists() or await _responds(flags):
        yield
        return
    try:
        server = await EmbeddedValkey.start(flags.data, memory_bytes_max=0)
    except EmbeddedServerFailed as error:
        raise ValueError(str(error)) from None
    try:
        complain(command, "the relay is not running: sites and other relays learn of changes when it starts")
        yield
    finally:
        await server.stop()


async def _responds(flags: argparse.Namespace) -> bool:
    try:
        async with opened_store(flags) as store:
            return bool(await store.time())
    except STORE_ERRORS:
        return False


def no_store(flags: argparse.Namespace, reason: object) -> str:
    """Return the error message for a Redis that cannot be used, or for its px cluster."""
    if isinstance(reason, NoAgreement):
        return f"{reason.detail}. See `rmb-peer px status`"
    if isinstance(reason, KeyReplaced):
        return f"{KEY_REPLACED}. Use the primary relay; `rmb-relay status` here says what this one needs"
    if flags.redis:
        return f"cannot use the Redis given by --redis{' or --config' if flags.config else ''} ({reason})"
    with suppress(OSError):
        if not shutil.disk_usage(flags.data).free:
            return f"the disk of {flags.data} is full: free some space, and run this again ({reason})"
    if isinstance(getattr(reason, "__cause__", None) or reason, ResponseError):
        return f"the Redis in {flags.data} has rejected a command ({reason})"
    advice = "Start it, or give its --data, --config or --redis"
    return f"cannot use the Redis in {flags.data}: is a relay running there? {advice} ({reason})"

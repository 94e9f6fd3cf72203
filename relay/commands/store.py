"""Access to a relay's Redis for subcommands, through `--data` or `--redis`."""

import argparse
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

from relay.store.client import Store, connect, detect_cluster
from rmb_peer.embedded.valkey import url_in
from rmb_peer.runtime.settings import path_type

ANSWER_S_MAX = 30.0
"""Timeout in seconds for one Redis command; generous, to allow for a slow disk."""


def add_store_flags(parser: argparse.ArgumentParser) -> None:
    """Add the `--redis` and `--data` flags to `parser`."""
    parser.add_argument("-r", "--redis", metavar="URL", help="URL of the relay's Redis, if it is not embedded")
    parser.add_argument(
        "--data", type=path_type, default=Path("rmb-relay-data"), metavar="FOLDER", help="the relay's data directory"
    )


@asynccontextmanager
async def opened_store(flags: argparse.Namespace) -> AsyncIterator[Store]:
    """Yield a client for the Redis given by `--redis` or `--data`.

    Raises:
        ValueError: the Redis URL is invalid.
    """
    url = flags.redis or url_in(flags.data)
    client = connect([url], cluster=await detect_cluster(url, ANSWER_S_MAX), timeout_s=ANSWER_S_MAX, once=True)
    try:
        yield client
    finally:
        await client.aclose()


def no_store(flags: argparse.Namespace, reason: object) -> str:
    """Return the error message for a Redis that cannot be used."""
    where = "the Redis given by --redis" if flags.redis else f"the Redis in {flags.data}: is a relay running there?"
    return f"cannot use {where} ({reason})"

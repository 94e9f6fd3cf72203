"""Access to a gateway's Redis, shared by the `rmb-peer` subcommands `where`, `status`, `queues` and `dead`."""

import argparse
import json
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from rmb_peer.commands.shared.command_line import add_redis_flag, complain, redis_unreachable

if TYPE_CHECKING:
    from rmb_peer.inspection.store_reader import StoreReader

EXIT_NO_STORE = 5
"""Exit code for a Redis that cannot be used; no other outcome has this code."""


def add_store_flags(parser: argparse.ArgumentParser, *, is_administrative: bool = False) -> None:
    """Add the `--json` flag, and those of `add_redis_flag`."""
    parser.add_argument("--json", action="store_true", help="print only JSON on standard output")
    add_redis_flag(parser, is_administrative=is_administrative)


def with_store(prog: str, url: str, work: "Callable[[StoreReader], int]") -> int:
    """Call `work` with a reader for the Redis at `url` and return its exit code.

    If Redis cannot be used, print an error and return `EXIT_NO_STORE`.
    """
    from redis.exceptions import RedisError

    from rmb_peer.inspection.store_reader import StoreReader
    from rmb_peer.sdk.guessed_redis import warn_if_unused
    from rmb_peer.store.connection import ANSWER_S_MAX
    from rmb_peer.store.errors import reason_of
    from rmb_peer.store.library import open_synchronous_redis

    warn_if_unused(url)
    try:
        redis = open_synchronous_redis(url, answer_s_max=ANSWER_S_MAX)
    except ValueError as error:
        complain(prog, redis_unreachable(url, error))
        return EXIT_NO_STORE
    try:
        return work(StoreReader(redis))
    except RedisError as error:
        complain(prog, redis_unreachable(url, reason_of(error)))
        return EXIT_NO_STORE
    finally:
        redis.close()


def is_confirmed(prog: str, store: "StoreReader", url: str) -> bool:
    """Wait until the required replicas have this connection's changes. If they do not, print an error."""
    from rmb_peer.runtime.display.printable import printable
    from rmb_peer.store.replica_setting import split_replicas
    from rmb_peer.store.replicas import UNCONFIRMED

    if (problem := store.unconfirmed(split_replicas(url)[1])) is not None:
        complain(prog, f"{UNCONFIRMED}: {printable(problem)}")
    return problem is None


def print_json(value: Any) -> None:
    """Print a value as one line of JSON. Half a surrogate pair, which UTF-8 cannot encode, is escaped."""
    print(json.dumps(value, ensure_ascii=False).encode(errors="backslashreplace").decode())

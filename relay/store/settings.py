"""Settings and flags for running several relay processes on one Redis.

This module imports no Redis client: every command parses flags, but few connect to Redis.
"""

import argparse
from dataclasses import dataclass

from rmb_peer.runtime.configuration.quantities import read_integer
from rmb_peer.runtime.configuration.settings import Several, flag_type, list_type

CLUSTER_SCHEMES = ("redis", "rediss")
"""URL schemes allowed for a cluster, which has no Unix sockets."""

PROCESSES_MAX = 64
"""Maximum value of `--processes`. Few machines have this many spare cores."""

BEAT_S = 1.0
"""Seconds between the heartbeats with which a relay process tells the others, through Redis, that it is alive."""

LIFE_S = 5.0
"""Seconds after its last heartbeat until a relay process counts as dead, and its sessions as disconnected.

This is longer than most Redis stalls.
"""

CHECK_S = 5.0
"""Interval at which a relay process compares its connected sessions with those that Redis records for it.

This applies while another relay process has no link to this one, and once after a link has ended. It bounds the delay
in noticing a change whose pub/sub notification was lost.
"""

QUIET_CHECK_S = 3600.0
"""Interval of these checks while no notification can be lost unnoticed. They then only renew the entries."""


@dataclass(frozen=True, slots=True)
class Timing:
    """The intervals, in seconds, with which relay processes on one Redis track each other and their sessions.

    Attributes:
        beat_s: the interval between a process's heartbeats.
        life_s: the time without a heartbeat after which a process counts as dead.
        check_s: the interval at which a process checks its sessions against Redis, in case a notification was lost.
        quiet_check_s: that interval while the process is alone, or has links to all others.
    """

    beat_s: float = BEAT_S
    life_s: float = LIFE_S
    check_s: float = CHECK_S
    quiet_check_s: float = QUIET_CHECK_S


def add_process_flags(parser: argparse.ArgumentParser) -> None:
    """Add the `--processes` and `--redis-cluster` flags to `parser`."""
    parser.add_argument(
        "--processes",
        type=flag_type(read_integer, 1, PROCESSES_MAX),
        default=1,
        metavar="N",
        help="number of worker processes that share the port and Redis; use about one per core (default: 1)",
    )
    parser.add_argument(
        "--redis-cluster",
        action=Several,
        type=list_type(_read_server),
        metavar="URL[,URL]",
        help="seed nodes of a Redis Cluster or Valkey Cluster; a cluster given with --redis is also detected",
    )


def _read_server(url: str) -> str:
    scheme, separator, rest = url.partition("://")
    if scheme not in CLUSTER_SCHEMES or not separator or not rest or "," in rest.rpartition("@")[2]:
        raise ValueError("expected redis://host:port or rediss://host:port, separated by commas")
    return url

"""Settings and flags for running several relay processes on one Redis.

This module imports no Redis client: every command parses flags, but few connect to Redis.
"""

import argparse
from dataclasses import dataclass

from rmb_peer.runtime.quantities import read_integer
from rmb_peer.runtime.settings import Several, flag_type, list_type

CLUSTER_SCHEMES = ("redis", "rediss")
"""URL schemes allowed for a cluster, which has no Unix sockets."""

PROCESSES_MAX = 64
"""Maximum value of `--processes`; more than machines usually have spare cores."""

BEAT_S = 1.0
"""Interval between a process's heartbeats to Redis; each is one small call."""

LIFE_S = 5.0
"""Validity of a heartbeat; a killed process's sessions count as connected this long. Longer than most Redis stalls."""

CHECK_S = 5.0
"""Interval for checking all sessions while other processes are alive; bounds the delay after a lost notification."""


@dataclass(frozen=True, slots=True)
class Timing:
    """Presence intervals, in seconds.

    Attributes:
        beat_s: the interval between heartbeats.
        life_s: the validity of a heartbeat.
        check_s: the interval between checks of all sessions.
    """

    beat_s: float = BEAT_S
    life_s: float = LIFE_S
    check_s: float = CHECK_S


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

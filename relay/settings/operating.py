"""Settings of stopping (`http.draining`) and of the port for operators (`http.admin`), with their flags."""

import argparse
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from rmb_peer.runtime.setting_values import listen_address
from rmb_peer.runtime.settings import flag_type, path_type, read_seconds

DRAIN_S = 3.0
"""`docker stop` kills after ten seconds; closing the last session may take four of them (`draining.WIND_UP_S_MAX`), and
requests that are being answered two."""

DRAIN_S_MAX = 3600.0
"""Nobody waits longer for a relay to stop."""

_SECONDS = flag_type(partial(read_seconds, most_s=DRAIN_S_MAX))


@dataclass(frozen=True, slots=True)
class Operating:
    """Stopping, and the port for operators.

    Attributes:
        drain_s: over how long at most the sessions are told to go elsewhere, one after another.
        drain_notice_s: how long `/readyz` says so before anything else happens.
        admin_host, admin_port: where the status page, `/metrics`, `/healthz` and `/readyz` are; no host: on the port of
            everything else.
        status_token_file: file with what opens the status page from other machines.
    """

    drain_s: float = DRAIN_S
    drain_notice_s: float = 0.0
    admin_host: str | None = None
    admin_port: int = 0
    status_token_file: Path | None = None


def add_operating_flags(parser: argparse.ArgumentParser) -> None:
    """Add the flags of this part."""
    add = parser.add_argument_group("shutdown and monitoring").add_argument
    add(
        "--drain-s",
        type=_SECONDS,
        default=DRAIN_S,
        metavar="SECONDS",
        help="when stopping, tell clients one after another over this time to go elsewhere, fewer in less (default: "
        "%(default)g; give the supervisor 7 more until it kills)",
    )
    add(
        "--drain-notice-s",
        type=_SECONDS,
        default=0.0,
        metavar="SECONDS",
        help="before that, let /readyz say 503 for so long, for load balancers to look away (default: %(default)g)",
    )
    add(
        "--admin-listen",
        type=flag_type(listen_address),
        metavar="ADDRESS",
        help="host:port for the status page, /metrics, /healthz and /readyz, which then are nowhere else (default: "
        "with all the rest)",
    )
    add(
        "--status-token-file",
        type=path_type,
        metavar="FILE",
        help="token that the status page requires from every client (default: local clients only)",
    )


def operating_of(flags: argparse.Namespace) -> Operating:
    """What the flags say."""
    host, port = flags.admin_listen or (None, 0)
    return Operating(flags.drain_s, flags.drain_notice_s, host, port, flags.status_token_file)

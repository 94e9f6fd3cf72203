"""Settings and flags for graceful shutdown (`http.draining`) and the admin port (`http.admin`)."""

import argparse
from dataclasses import dataclass
from pathlib import Path

from rmb_peer.runtime.configuration.quantities import read_duration
from rmb_peer.runtime.configuration.setting_values import listen_address
from rmb_peer.runtime.configuration.settings import flag_type, path_type

DRAIN_S = 3.0
"""Default seconds over which a relay that is shutting down disconnects its sessions (draining).

The whole shutdown must fit into the 10 s that `docker stop` allows. Closing the last session may take another 4 s
(`draining.WIND_UP_S_MAX`), and finishing in-flight requests 2 s.
"""

DRAIN_S_MAX = 3600.0
"""Upper limit, in seconds, for the two shutdown delays: `--drain-notice-s` and `--drain-s`.

The first is the wait before the relay starts to disconnect sessions. The second is the period over which the
disconnections are spread.
"""

_SECONDS = flag_type(read_duration, 0, DRAIN_S_MAX)


@dataclass(frozen=True, slots=True)
class OperationSettings:
    """Settings for graceful shutdown and the admin port.

    Attributes:
        drain_s: maximum time over which sessions are told, one after another, to reconnect elsewhere.
        drain_notice_s: how long `/readyz` returns 503 before draining starts.
        admin_host, admin_port: address of the status page, `/metrics`, `/healthz` and `/readyz`; without a host they
            are on the main port.
        status_token_file: file with the token of the status page, instead of a generated one.
        public_metrics: `all` if every client of the main port gets the metrics, even without open admission.
    """

    drain_s: float = DRAIN_S
    drain_notice_s: float = 0.0
    admin_host: str | None = None
    admin_port: int = 0
    status_token_file: Path | None = None
    public_metrics: str = "auto"


def add_operating_flags(parser: argparse.ArgumentParser) -> None:
    """Add the shutdown and monitoring flags to `parser`."""
    add = parser.add_argument_group("shutdown and monitoring").add_argument
    add(
        "--drain-s",
        type=_SECONDS,
        default=DRAIN_S,
        metavar="SECONDS",
        help="at shutdown, disconnect clients gradually over at most this many seconds; set the supervisor's kill "
        "timeout 7 s higher (default: %(default)g)",
    )
    add(
        "--drain-notice-s",
        type=_SECONDS,
        default=0.0,
        metavar="SECONDS",
        help="seconds for which /readyz returns 503 before draining starts, so that load balancers stop sending "
        "traffic (default: %(default)g)",
    )
    add(
        "--admin-listen",
        type=flag_type(listen_address),
        metavar="ADDRESS",
        help="serve the status page, /metrics, /healthz and /readyz only on this host:port (default: on --listen)",
    )
    add(
        "--status-token-file",
        type=path_type,
        metavar="FILE",
        help="token of the status page and the metrics (default: generated; `rmb-relay status --token` prints it)",
    )
    add(
        "--public-metrics",
        choices=("auto", "all"),
        default="auto",
        help="all: remote clients get /metrics on --listen without the status token; auto: only with open admission "
        "(default: %(default)s)",
    )


def operating_of(flags: argparse.Namespace) -> OperationSettings:
    """Build the shutdown and monitoring settings from parsed flags."""
    host, port = flags.admin_listen or (None, 0)
    return OperationSettings(
        flags.drain_s, flags.drain_notice_s, host, port, flags.status_token_file, flags.public_metrics
    )

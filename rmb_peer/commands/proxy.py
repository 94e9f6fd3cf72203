"""`rmb-peer proxy`: lets HTTP clients call the HTTP services of other sites. `http/proxy/` has the server."""

import argparse
import math
from typing import TYPE_CHECKING

from rmb_peer.commands.shared.command_line import (
    EXIT_FAILED,
    EXIT_OK,
    EXIT_USAGE,
    add_log_flags,
    add_redis_flag,
    complain,
    make_parser,
    redis_unreachable,
)
from rmb_peer.commands.shared.connection_flags import add_connections_flag, add_drain_flag, add_wait_flag
from rmb_peer.commands.shared.metrics_port import MetricsUnavailable, add_metrics_flag, listen_address, serve_metrics
from rmb_peer.connections.core.limits import CONNECTIONS_DEFAULT
from rmb_peer.monitoring.status_page.access import is_loopback_host, read_token
from rmb_peer.protocol.errors import BadRequest
from rmb_peer.runtime.configuration.quantities import read_duration, read_integer, read_size
from rmb_peer.runtime.configuration.settings import flag_type, path_type
from rmb_peer.runtime.network.address import address_text
from rmb_peer.store.url import normal_url

if TYPE_CHECKING:
    from rmb_peer.http.proxy.server import Proxy

PROG = "rmb-peer proxy"

PORT_DEFAULT = 7000
REQUESTS_DEFAULT = 256
"""Default limit on running requests. Each needs up to three file descriptors, and many systems allow 1,024."""

REQUESTS_MAX = 1000
"""Upper limit for `--requests-max`. It must not exceed the SDK's `STREAMS_MAX`."""

BODY_BYTES_DEFAULT = 8 * 2**20
"""Without `--body-max`, the largest request body for a service that accepts no connections."""

BODY_BYTES_MAX = 15 * 2**20
"""The same with `--body-max`: a request is one message of at most 16 MiB."""

TIMEOUT_S_DEFAULT = 60.0
TIMEOUT_S_MAX = 1800.0

_EPILOG = """\
examples:
  rmb-peer proxy --listen 7000
  rmb-peer proxy --listen 0.0.0.0:7000 --token-file proxy.token
  rmb-peer proxy --listen 7001 --to lisbon/stock

Call the service that the site lisbon offers with `rmb-peer serve stock --http URL`:
  curl localhost:7000/lisbon/stock/articles/17        a site name or twin id, the command, the path
  http://stock.lisbon.localhost:7000/articles/17      in a browser: each service has its own origin
  curl localhost:7001/articles/17                     with --to: the port belongs to one service

Every client calls with this site's identity. On an address other than loopback a token is required. Clients send it
as a bearer token, as the password of any user, or in X-Rmb-Token, which clients also send to other hosts when they
follow a redirect. The proxy has no TLS.

A response with the header X-Rmb-Error is not the service's own: 403 denied, 404 unknown site or command, 408 slow
client, 413 too large, 429 busy, 502 unreachable, 503 no service running, 504 timeout. Its body says what to do.
With X-Should-Retry: false, the request may have run. WebSockets and bodies above 8 MiB get 503 while this site's
gateway starts.

exit codes:
  0  stopped by a signal
  1  the address or the Redis URL cannot be used
  2  wrong usage
"""


def build_parser() -> argparse.ArgumentParser:
    """Build the argument parser of `rmb-peer proxy`."""
    parser = make_parser(PROG, "Let HTTP clients call the HTTP services of other sites.", _EPILOG)
    timeout = flag_type(read_duration, 0.1, TIMEOUT_S_MAX)
    parser.add_argument(
        "--listen",
        metavar="[HOST:]PORT",
        type=_listen,
        default=str(PORT_DEFAULT),
        help=f"address to listen on; a port alone means 127.0.0.1 and ::1 (default {PORT_DEFAULT})",
    )
    parser.add_argument(
        "--to", metavar="SITE/COMMAND", type=_service, help="send every request to this service, with its whole path"
    )
    parser.add_argument(
        "--token-file", metavar="FILE", type=path_type, help="file with the token that every client must send"
    )
    parser.add_argument(
        "--allow-origin",
        metavar="ORIGIN",
        type=_origin,
        action="append",
        default=[],
        help="accept requests with exactly this Origin, such as file://, and pass it on; a web page of that origin "
        "can then use the proxy. May be repeated",
    )
    parser.add_argument("--via", action="store_true", help="add the header Via to requests")
    parser.add_argument(
        "--timeout",
        metavar="SECONDS",
        type=timeout,
        help=f"time limit for a response to start, and for each pause in it (default {TIMEOUT_S_DEFAULT:g}, and no "
        "limit for pauses in a stream of unknown length)",
    )
    parser.add_argument(
        "--client-timeout",
        metavar="SECONDS",
        type=timeout,
        default=TIMEOUT_S_DEFAULT,
        help=f"time limit for a client to send a request head, and for a pause in an upload or in reading; without a "
        f"connection to the service, for the whole body (default {TIMEOUT_S_DEFAULT:g})",
    )
    parser.add_argument(
        "--body-max",
        metavar="BYTES",
        type=flag_type(read_size, 1),
        help="maximum size of a request body (default: no limit)",
    )
    parser.add_argument(
        "--requests-max",
        metavar="N",
        type=flag_type(read_integer, 1, REQUESTS_MAX),
        default=REQUESTS_DEFAULT,
        help=f"requests that may run at the same time (default {REQUESTS_DEFAULT})",
    )
    text = f"uploads, downloads, long polls and WebSockets beside those (default {CONNECTIONS_DEFAULT})"
    add_connections_flag(parser, text, CONNECTIONS_DEFAULT)
    add_wait_flag(parser, default=True)
    add_drain_flag(parser)
    add_metrics_flag(parser)
    add_redis_flag(parser, replicas=True)
    add_log_flags(parser)
    return parser


def main(argv: list[str]) -> int:
    """Run `rmb-peer proxy` and return its exit code; the help lists the codes."""
    arguments = build_parser().parse_args(argv)
    try:
        token = read_token(arguments.token_file)
    except BadRequest as error:
        complain(PROG, str(error))
        return EXIT_USAGE
    if problem := exposure(arguments):
        complain(PROG, problem)
        return EXIT_USAGE
    try:
        normal_url(arguments.redis)
    except ValueError as error:
        complain(PROG, redis_unreachable(arguments.redis, error))
        return EXIT_FAILED

    from rmb_peer.runtime.logs import setup_logging
    from rmb_peer.runtime.processes.open_files import raise_open_files
    from rmb_peer.runtime.processes.server import run_until_signalled

    setup_logging(arguments.debug, arguments.log_format)
    raise_open_files()
    try:
        run_until_signalled(
            lambda: make_proxy(arguments, token),
            "proxy",
            ready=lambda proxy: proxy.listening,
            abort=(lambda proxy: proxy.abort()) if arguments.drain else None,
        )
    except MetricsUnavailable as error:
        complain(PROG, str(error))
        return EXIT_FAILED
    except OSError as error:
        complain(PROG, f"{cannot_listen(arguments, error)} with --listen")
        return EXIT_FAILED
    return EXIT_OK


def exposure(arguments: argparse.Namespace) -> str:
    """Return an error message if the flags open the proxy to other machines without a token; else an empty string."""
    if arguments.token_file is not None or is_loopback_host(address := address_text(*arguments.listen)):
        return ""
    return (
        f"other machines could call as this site through {address}: add --token-file FILE "
        "(create one with `openssl rand -hex 32`), or give only a port"
    )


def cannot_listen(arguments: argparse.Namespace, error: OSError) -> str:
    """Return the message for an error of `Proxy.run`."""
    return f"cannot listen on {address_text(*arguments.listen)}: {error.strerror}. Choose another address"


def make_proxy(arguments: argparse.Namespace, token: str | None) -> "Proxy":
    """Return the server for the parsed flags, with the token from their file."""
    from rmb_peer.http.proxy.limits import Limits
    from rmb_peer.http.proxy.server import Proxy

    limits = Limits(
        arguments.requests_max, min(arguments.body_max or BODY_BYTES_DEFAULT, BODY_BYTES_MAX),
        arguments.timeout or TIMEOUT_S_DEFAULT, arguments.client_timeout, upload_bytes=arguments.body_max or math.inf,
        connections=arguments.connections_max, limits_pauses=arguments.timeout is not None,
        waits=arguments.wait_for_service,
    )  # fmt: skip

    class MeasuredProxy(Proxy):
        async def run(self) -> None:
            async with serve_metrics(arguments.metrics, self.metrics, self._stopped if arguments.drain else None):
                await super().run()

    host, port = arguments.listen
    return MeasuredProxy(
        arguments.redis, host, port, token, limits, token_file=arguments.token_file, to=arguments.to,
        also_ipv6=isinstance(arguments.listen, _PortOnly), origins=arguments.allow_origin, adds_via=arguments.via,
        drain_s=arguments.drain,
    )  # fmt: skip


class _PortOnly(tuple[str, int]):
    """The loopback address for a port that was given without a host."""


def _listen(text: str) -> tuple[str, int]:
    host, port = listen_address(text)
    return (host, port) if host else _PortOnly(("127.0.0.1", port))


def _origin(text: str) -> str:
    if text in ("", "null") or "*" in text:
        raise argparse.ArgumentTypeError("expected one exact origin, such as file://; any web page can send null")
    return text


def _service(text: str) -> tuple[int | str, str]:
    from rmb_peer.http.proxy.routes import parse_service

    try:
        return parse_service(text)
    except ValueError as error:
        raise argparse.ArgumentTypeError(str(error)) from None

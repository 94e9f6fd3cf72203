"""`rmb-peer [run]`: reads the settings, runs one gateway until SIGINT or SIGTERM."""

import argparse
import math
import os
import sys
from typing import Any

from rmb_peer import __version__
from rmb_peer.commands import COMMANDS
from rmb_peer.runtime.arguments import DiscreetParser
from rmb_peer.runtime.error_text import without_wire_prefix
from rmb_peer.runtime.quantities import read_size, read_whole_duration
from rmb_peer.runtime.setting_values import keyword, variable
from rmb_peer.runtime.settings import flag_type, path_type, read_flags

_EXAMPLES = """
examples:
  rmb-peer --mnemonic-file me.key                        relay on this machine, Redis on this machine
  rmb-peer --mnemonic-file me.key --redis embedded       no Redis installed: one is started here
  rmb-peer -m "word word …" --relay wss://relay.example.org --relay wss://relay2.example.org
  rmb-peer --mnemonic-file me.key --substrate wss://tfchain.dev.grid.tf --relay wss://relay.dev.grid.tf
  rmb-peer --config gateway.toml                         settings named like the flags

The secret comes from --mnemonic, --mnemonic-file, the environment (RMB_MNEMONIC), or a prompt. Other users of the
machine can read arguments of a running program: prefer a file.

exit codes: 0 graceful shutdown, 1 failure, 2 wrong usage
"""

_VARIABLES = {
    "redis": "RMB_REDIS",
    "relay": "RMB_RELAY",
    "registry": "RMB_REGISTRY",
    "substrate": "RMB_SUBSTRATE",
    "key_type": "RMB_KEY_TYPE",
}
"""The environment variable for each setting that has one."""


def build_parser() -> argparse.ArgumentParser:
    """Build the gateway's argument parser: the flags of spec rmb 8.1, plus this implementation's."""
    width = max(map(len, COMMANDS)) + 2
    commands = "\n".join(f"  {name:{width}}{line}" for name, line in COMMANDS.items())
    parser = DiscreetParser(
        prog="rmb-peer",
        usage="%(prog)s COMMAND [ARGUMENTS]\n       %(prog)s [run] [OPTIONS]",
        description="Message gateway: sends JSON from Redis lists to other gateways, signed and encrypted.\n\n"
        f"commands (each has its own --help):\n{commands}",
        epilog=_EXAMPLES,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.commands = COMMANDS
    identity = parser.add_argument_group("identity")
    store = parser.add_argument_group("Redis")
    network = parser.add_argument_group("relays and registry")
    access = parser.add_argument_group("access control")
    limits = parser.add_argument_group("queue limits and quotas")
    formats = parser.add_argument_group("encryption and compatibility")
    topics = parser.add_argument_group("topics (publish/subscribe)")
    order = parser.add_argument_group("ordered lists")
    scaling = parser.add_argument_group("scaling")
    monitoring = parser.add_argument_group("monitoring and logging")
    identity.add_argument(
        "-m", "--mnemonic", "--mnemonics", "--seed", metavar="SECRET", help="mnemonic of 12 to 24 words, or 0x seed"
    )
    identity.add_argument("--mnemonic-file", type=path_type, metavar="FILE", help="file with the mnemonic or seed")
    identity.add_argument("-k", "--key-type", type=keyword, help="sr25519 (default) or ed25519")
    store.add_argument(
        "-r",
        "--redis",
        metavar="URL",
        help="Redis server that local programs use (default redis://localhost:6379); embedded[:PORT|:socket]",
    )
    store.add_argument(
        "--data", type=path_type, metavar="DIR", help="data directory of the embedded Redis (default ./rmb-data)"
    )
    store.add_argument(
        "--redis-bytes-max",
        type=flag_type(read_size, 0, math.inf),
        metavar="N",
        help="memory limit of the embedded Redis (default three quarters of the machine's; 0: no limit)",
    )
    network.add_argument(
        "--relay", action="append", metavar="URL", help="1 to 4 relays, preferred first (default ws://localhost:8080)"
    )
    network.add_argument(
        "--relay-ticket-file",
        type=path_type,
        metavar="FILE",
        help="ticket for a relay that asks for one; with several relays, lines of HOST[:PORT] TICKET (or in "
        "RMB_RELAY_TICKET)",
    )
    network.add_argument(
        "--registry",
        metavar="URL",
        help="registry in which to look up twins: https://…, file:PATH (default: the one the relay offers)",
    )
    network.add_argument(
        "-s",
        "--substrate",
        action="append",
        metavar="URL",
        help="nodes of tfchain, wss://…, preferred first: look twins up on the chain instead of a registry",
    )
    parser.add_argument("-u", "--uploads", metavar="DIR", help=argparse.SUPPRESS)
    network.add_argument("--no-update", action="store_true", help="do not write this twin's record to the registry")
    network.add_argument(
        "--overwrite-relays",
        action="store_true",
        help="on tfchain: replace the relays of our record even if it lists others besides",
    )
    limits.add_argument(
        "--message-bytes-max",
        type=flag_type(read_size, 0, math.inf),
        metavar="N",
        help="largest message (default 16 MiB)",
    )
    access.add_argument(
        "--allow",
        action="append",
        metavar="TWINS:COMMANDS",
        help="twins and the commands they may call, such as 7:vm.* or 8,9:* or *:status; repeatable (default: all)",
    )
    access.add_argument(
        "--deny", action="append", metavar="TWINS:COMMANDS", help="deny these calls; overrides --allow; repeatable"
    )
    access.add_argument(
        "--group",
        action="append",
        metavar="NAME=TWINS",
        help="named group of twins for --allow and --deny, such as friends=7,8",
    )
    limits.add_argument(
        "--waiting-bytes-max",
        type=flag_type(read_size, 0, math.inf),
        metavar="N",
        help="total size of queued requests (default 1 GiB, at most a quarter of the memory; 0: no limit)",
    )
    limits.add_argument(
        "--sender-share",
        type=int,
        metavar="PERCENT",
        help="per-sender quota, as a percentage of --waiting-bytes-max and of each service's list (default 25)",
    )
    limits.add_argument(
        "--keep-overdue",
        action="store_true",
        help="keep expired requests (default: a service's list is deleted when its newest request expires)",
    )
    access.add_argument(
        "--known-commands-only",
        action="store_true",
        help="reject requests for commands that no service announced and no --allow names (default: queue them)",
    )
    formats.add_argument("--sealed-only", action="store_true", help="neither send nor accept unencrypted payloads")
    formats.add_argument(
        "--least-format",
        type=int,
        metavar="N",
        help="2: disable the old sealed format, used by other implementations and older gateways (default 1)",
    )
    formats.add_argument("--most-format", type=int, metavar="N", help="1: use only the old sealed format (default 2)")
    formats.add_argument(
        "--legacy-twins",
        action="append",
        metavar="TWINS",
        help="twins that have used format 2, but now or also run another RMB implementation: accept their unencrypted "
        "messages and any session id, and let them return to format 1",
    )
    formats.add_argument(
        "--any-schema",
        action="store_true",
        help="accept requests whose `shm` is not a valid content type such as application/json",
    )
    monitoring.add_argument(
        "--http",
        metavar="HOST:PORT",
        help="serve a status page, /metrics, /healthz and /readyz at this address (default: off)",
    )
    monitoring.add_argument(
        "--status-token-file",
        type=path_type,
        metavar="FILE",
        help="token that the status page requires from every client (default: local clients only)",
    )
    topics.add_argument(
        "--topic-peers",
        action="append",
        metavar="TWINS",
        help="twins that take part in topics, such as 7,8: contacted when a program names no peers",
    )
    topics.add_argument(
        "--topic-members", action="append", metavar="TOPIC=TWINS", help="restrict a topic, such as news=7,8; repeatable"
    )
    topics.add_argument(
        "--topic-ticket-file", type=path_type, metavar="FILE", help="tickets of closed topics: `rmb-peer topic ticket`"
    )
    topics.add_argument(
        "--direct-listen",
        metavar="[IP]:PORT",
        help="UDP port for topic links that bypass relays; your router is asked to forward it (default: none)",
    )
    topics.add_argument(
        "--iroh-relay", action="append", metavar="URL", help="relay for direct links between peers behind NAT"
    )
    order.add_argument(
        "--order", metavar="CONFIG.json", help="px member for ordered lists: its configuration file, or its socket"
    )
    order.add_argument(
        "--order-groups",
        action="append",
        metavar="GROUPS",
        help="groups whose ordered messages this gateway receives (default: default)",
    )
    monitoring.add_argument(
        "--journal-bytes",
        type=flag_type(read_size, 0, math.inf),
        metavar="N",
        help="size limit of the journal for `rmb-peer where` (default 32 MiB; 0: none)",
    )
    monitoring.add_argument(
        "--journal-age",
        type=flag_type(read_whole_duration, 0, math.inf),
        metavar="SECONDS",
        help="journal retention (default a day)",
    )
    limits.add_argument(
        "--dead-bytes",
        type=flag_type(read_size, 0, math.inf),
        metavar="N",
        help="size limit of the dead letters (default 256 MiB, plus those from before an upgrade; 0: no limit)",
    )
    limits.add_argument(
        "--dead-age",
        type=flag_type(read_whole_duration, 0, math.inf),
        metavar="SECONDS",
        help="dead letter retention (default 0: no limit)",
    )
    scaling.add_argument(
        "--workers",
        type=int,
        metavar="N",
        help="processes that sign, seal, verify and decrypt, for a gateway that fills one core while others idle "
        "(default 0: it does that itself)",
    )
    parser.add_argument("--config", type=path_type, metavar="FILE", help="TOML file with the same settings")
    monitoring.add_argument("-d", "--debug", action="count", help="more log lines; twice for all")
    monitoring.add_argument(
        "--log-format", type=keyword, choices=("auto", "json", "text"), help="auto: text on a terminal, else JSON"
    )
    parser.add_argument("-V", "--version", action="version", version=f"rmb-peer {__version__}")
    return parser


def main(argv: list[str]) -> int:
    """Run the gateway.

    Args:
        argv: arguments after the program's name.

    Returns:
        exit code.
    """
    flags = read_flags(build_parser(), argv)
    mnemonic, uploads = flags.pop("mnemonic", None), flags.pop("uploads", None)

    from rmb_peer.commands.shared.secret import read_secret
    from rmb_peer.gateway.config import config_of
    from rmb_peer.protocol.errors import BadRequest, LocalError
    from rmb_peer.protocol.identity import Identity
    from rmb_peer.runtime.logs import setup_logging

    try:
        config = config_of(layers_of(flags))
        identity = Identity.from_secret(read_secret(mnemonic, config.mnemonic_file), config.key_type, os.urandom)
    except BadRequest as error:
        return _fail(str(error), 2)
    if uploads:
        print("rmb-peer: --uploads has no effect, as in the original", file=sys.stderr)
    setup_logging(config.debug, config.log_format)

    from rmb_peer.gateway.app import Gateway
    from rmb_peer.runtime.server import run_until_signalled

    def make() -> Gateway:
        gateway = Gateway(config, identity)
        gateway.reloads.on_changes(("debug", "log_format"), lambda new: setup_logging(new.debug, new.log_format))
        return gateway

    def reload(gateway: Gateway) -> None:
        gateway.reloads.reload(lambda: config_of(layers_of(flags)))

    try:
        run_until_signalled(make, "gateway", reload if flags.get("config") or config.topic_ticket_file else None)
    except BadRequest as error:
        return _fail(str(error), 2)
    except LocalError as error:
        return _fail(str(error), 1)
    return 0


def layers_of(flags: dict[str, Any]) -> list[tuple[str, dict[str, Any]]]:
    """Return the named settings layers in rising priority: file, environment, flags.

    Args:
        flags: as `read_flags` returns them, without the mnemonic.

    Raises:
        BadRequest: the file cannot be read.
    """
    from rmb_peer.gateway.config import read_config_file

    path = flags.get("config")
    file = {} if path is None else read_config_file(path)
    given = {name: value for name, value in flags.items() if name != "config"}
    return [(str(path), file), ("environment", from_environment()), ("arguments", given)]


def from_environment() -> dict[str, str]:
    """Return the settings given by environment variables, ignoring empty ones."""
    found = {name: variable(title) for name, title in _VARIABLES.items()}
    return {name: value for name, value in found.items() if value is not None}


def _fail(text: str, code: int) -> int:
    print(f"rmb-peer: {without_wire_prefix(text)}", file=sys.stderr)
    return code

"""`rmb-peer check-config`: validates a gateway's settings and the files they refer to, and prints the settings.

Nothing is started or contacted, so the connections to Redis, relays and the registry are not checked.
"""

import argparse
import asyncio
import os
from pathlib import Path
from typing import TYPE_CHECKING

from rmb_peer.commands import run
from rmb_peer.commands.shared.command_line import EXIT_OK, EXIT_USAGE, complain
from rmb_peer.runtime.configuration.settings import read_flags, read_toml
from rmb_peer.runtime.configuration.site_files import retired_in

if TYPE_CHECKING:
    from rmb_peer.gateway.configuration.config import GatewayConfig

PROG = "rmb-peer check-config"

_EPILOG = """\
Accepts the flags of rmb-peer and reads the variables and files that a gateway would read: mnemonic, tickets, registry,
the table [bridge] with its files, and the tables of rmb-peer tunnels. Prints the settings as a configuration file;
secrets are masked. A line that begins with # is a setting that has no value, except the last, which says who may call
what.

examples:
  rmb-peer check-config --config gateway.toml
  rmb-peer check-config --config gateway.toml && systemctl restart rmb-peer

exit codes:
  0  the configuration is valid
  2  the configuration is invalid; the last line gives the reason
"""

UNNAMED = "no mnemonic is named"


def build_parser() -> argparse.ArgumentParser:
    """Build the gateway's own argument parser, with the help text of `check-config`."""
    parser = run.build_parser()
    parser.prog = PROG
    parser.description = "Validate the configuration and print the effective settings."
    parser.epilog = _EPILOG
    return parser


def main(argv: list[str]) -> int:
    """Run `rmb-peer check-config` and return its exit code; the help lists the codes."""
    parser = build_parser()
    flags = read_flags(parser, argv)
    mnemonic = flags.pop("mnemonic", None)
    _ = flags.pop("uploads", None)

    from rmb_peer.commands.diagnostics.access import access_line, examine_rules
    from rmb_peer.commands.diagnostics.names import examine_names
    from rmb_peer.gateway.configuration.config import settled
    from rmb_peer.protocol.errors import LocalError
    from rmb_peer.runtime.configuration.settings import DEFAULT, Settings
    from rmb_peer.runtime.configuration.shown_settings import lines_of

    try:
        run.select_config(flags, mnemonic)
        config, origins = settled(run.layers_of(flags))
        in_bridge = () if flags.get("config") is None else check_bridge(flags["config"])
        config = run.with_tables(config, flags.get("config"))
        for finding in (*examine_names(config, in_bridge), *examine_rules(config)):
            if finding.result == "warning":
                complain(PROG, f"warning: {finding.text}: {finding.advice}")
        check_files(config, mnemonic)
    except (LocalError, ValueError) as error:
        complain(PROG, str(error))
        return EXIT_USAGE
    for warning in retired_in(flags.get("config")):
        complain(PROG, f"warning: {warning}")
    values = argparse.Namespace(**{name: getattr(config, name) for name in origins})
    for name, origin in origins.items():
        if getattr(values, name) is None and origin != DEFAULT:
            setattr(values, name, "")  # a gateway would take "none" for a name or a path
    if origins["allow"] == DEFAULT:
        values.allow = None  # not shown as an empty list, which would close the gateway
    if config.lowest_format > 1:  # a saved 1 would stay in effect when the site joins a named network
        values.least_format = config.lowest_format
    for line in lines_of(parser, Settings(values, origins)):
        print(line)
    print(f"# access: {access_line(config)}")
    return EXIT_OK


def check_files(config: "GatewayConfig", mnemonic: str | None) -> None:
    """Validate the secret and the files that a configuration refers to by loading them as the gateway does.

    Raises:
        LocalError: one is unusable; the message names it and the reason.
    """
    from rmb_peer.commands.shared.secret import SECRET_VARIABLE, read_secret
    from rmb_peer.embedded.folder import folder_problem
    from rmb_peer.monitoring.status_page.access import read_token
    from rmb_peer.protocol.errors import BadRequest
    from rmb_peer.protocol.identity import Identity
    from rmb_peer.registry.checking import check_registry
    from rmb_peer.runtime.configuration.setting_values import variable
    from rmb_peer.store.url import is_embedded, names_database
    from rmb_peer.transport.tickets import Tickets

    if mnemonic is not None or config.mnemonic_file is not None or variable(SECRET_VARIABLE) is not None:
        Identity.from_secret(read_secret(mnemonic, config.mnemonic_file), config.key_type, os.urandom)
    else:
        complain(PROG, f"{UNNAMED}: the gateway needs --mnemonic-file, {SECRET_VARIABLE} or a terminal")
    if is_embedded(config.redis):
        if problem := folder_problem(config.data):
            raise BadRequest(problem)
    elif not names_database(config.redis):
        complain(PROG, "warning: the path of the Redis URL is not a number, so database 0 is used")
    Tickets(config.relay_ticket_file, config.relay)
    config.trust()
    config.closed_topics()
    read_token(config.status_token_file)
    if config.iroh_relay:
        from rmb_peer.bridges.configuration.settings import check_iroh_relay

        try:
            for url in config.iroh_relay:
                check_iroh_relay(url)
        except ValueError as error:
            raise BadRequest(f"iroh-relay: {error}") from None
    if not config.substrate:
        asyncio.run(check_registry(config.registry_urls[0], config.relay))


def check_bridge(path: Path) -> list[str]:
    """Validate the `[bridge]` table of a configuration file, if it has one, and return the site names in it.

    Raises:
        ValueError: the table is invalid; the message names the setting or file.
    """
    if "bridge" not in read_toml(path):
        return []
    from rmb_peer.bridges.configuration.named_settings import naming_placeholders
    from rmb_peer.bridges.configuration.preflight import check_configuration
    from rmb_peer.commands.shared.bridge_file import BridgeFile

    settings, site_names = BridgeFile(path).named.outline()
    with naming_placeholders(site_names):
        check_configuration(settings)
    return site_names

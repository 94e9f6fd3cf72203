"""Helpers shared by the actions of `rmb-peer twin`: flags, registry access, output and errors."""

import argparse
import json
import os
import time
from collections.abc import Callable, Coroutine
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from rmb_peer.commands.shared.command_line import EXIT_FAILED, EXIT_TIMEOUT, EXIT_USAGE, complain, print_fields
from rmb_peer.commands.shared.secret import SECRET_VARIABLE, add_secret_flags, read_secret
from rmb_peer.commands.shared.site import add_site_defaults
from rmb_peer.protocol.signatures import KEY_TYPES
from rmb_peer.protocol.site_names import names_a_site
from rmb_peer.runtime.configuration.relay_values import relay_url
from rmb_peer.runtime.configuration.setting_values import plain, several, variable
from rmb_peer.runtime.configuration.settings import Several, list_type, path_type
from rmb_peer.runtime.configuration.site_files import own_file, relay_file
from rmb_peer.runtime.display.printable import printable

if TYPE_CHECKING:
    from rmb_peer.protocol.identity import Identity
    from rmb_peer.protocol.twin import Twin
    from rmb_peer.registry.base import Registry

PROG = "rmb-peer twin"

_TWIN_ID_MAX = 2**32 - 1  # u32 (spec rmb 1)

RELAY_DEFAULT = "ws://localhost:8080"
"""Default relay URL, the same as for the gateway's `--relay`."""

RELAY_VARIABLE = "RMB_RELAY"
REGISTRY_VARIABLE = "RMB_REGISTRY"
SUBSTRATE_VARIABLE = "RMB_SUBSTRATE"
"""Environment variables equivalent to `--relay`, `--registry` and `--substrate`."""


def add_registry_flags(parser: argparse.ArgumentParser, *, relays: bool = True) -> None:
    """Add the flags that select a registry and say how to trust it, and `--config`; see `add_site_defaults`."""
    add_site_defaults(parser, relays=relays)
    parser.add_argument(
        "--relay-pin", action=Several, type=list_type(plain), metavar="HOST:PORT=PIN", help="accept only this TLS key"
    )
    parser.add_argument("--ca-file", type=path_type, metavar="FILE", help="CAs (PEM) to trust besides the system's")
    which = parser.add_mutually_exclusive_group()
    which.add_argument(
        "--registry",
        metavar="URL",
        help=f"https://HOST or file:PATH; also the variable {REGISTRY_VARIABLE} (default: the relay's registry)",
    )
    which.add_argument(
        "-s",
        "--substrate",
        action=Several,
        type=list_type(plain),
        metavar="URL",
        help=f"node of tfchain, wss://HOST; repeatable; also the variable {SUBSTRATE_VARIABLE}",
    )


def add_identity_flags(parser: argparse.ArgumentParser) -> None:
    """Add the flags for the caller's identity: secret, key type and relay ticket."""
    add_secret_flags(parser)
    parser.add_argument("-k", "--key-type", type=str.lower, choices=KEY_TYPES, help="key type (default sr25519)")
    parser.add_argument(
        "--relay-ticket-file",
        type=path_type,
        metavar="FILE",
        help="ticket for a relay that requires one (or in RMB_RELAY_TICKET)",
    )


def add_write_flags(parser: argparse.ArgumentParser, relay_help: str) -> None:
    """Add the flags shared by `twin create` and `twin update`; `relay_help` is the help text of `--relay`."""
    add_registry_flags(parser)
    parser.add_argument("--relay", action=Several, type=list_type(relay_url), metavar="URL", help=relay_help)
    add_identity_flags(parser)
    parser.add_argument("--plain", action="store_true", help="publish no encryption key: receive unencrypted payloads")
    parser.add_argument("--json", action="store_true", help="print one JSON object")


def chain_urls(arguments: argparse.Namespace) -> tuple[str, ...]:
    """Return the URLs of the nodes of tfchain, a blockchain that can be the twin registry, from flags or environment.

    Flags take precedence. The result is empty if another registry is selected.
    """
    if arguments.substrate or arguments.registry:
        return tuple(arguments.substrate or ())
    return several(variable(SUBSTRATE_VARIABLE) or "")


def default_relays() -> list[str]:
    """Return the relay URLs to use without `--relay`: those in RMB_RELAY, or the default."""
    return [relay_url(one) for one in several(variable(RELAY_VARIABLE) or "") or (RELAY_DEFAULT,)]


def open_named(
    arguments: argparse.Namespace, relays: list[str], identity: "Identity | None" = None, *, writes: bool = False
) -> "Registry":
    """Open and return the twin registry that the command-line flags or the environment select.

    By default that is the registry of the `relays`. If the registry restricts access, requests are authenticated with
    `identity` and a relay ticket. The current task uses the pinned TLS keys and CAs of the flags from now on.
    A command that `writes` the site's record builds on the saved one, if the relay has lost that.

    Raises:
        BadRequest: the registry URL is invalid.
    """
    from rmb_peer.registry.credentials import Credentials
    from rmb_peer.registry.opening import open_registry, open_tfchain
    from rmb_peer.runtime.network.relay_trust import RelayTrust
    from rmb_peer.transport.tickets import Tickets

    RelayTrust(getattr(arguments, "relay_pin", None) or (), getattr(arguments, "ca_file", None)).apply()
    nodes = chain_urls(arguments)
    if nodes:
        return open_tfchain(*nodes)
    tickets = Tickets(getattr(arguments, "relay_ticket_file", None), relays)
    credentials = Credentials(None if identity is None else identity.signer, relays, tickets.of)
    url = arguments.registry or variable(REGISTRY_VARIABLE) or "relay:"
    registry = open_registry(url, relays=relays, credentials=credentials)
    if (view := registry.network()) is not None and (config := getattr(arguments, "config", None)):
        from rmb_peer.sdk.site_redis import site_redis

        with suppress(ValueError):
            view.relay_file = relay_file(config)
            view.own_file = own_file(config) if writes else None
            view.gateway_store = site_redis(None, config)
    return registry


def read_identity(arguments: argparse.Namespace) -> "Identity":
    """Load the identity from the secret given by the flags, the environment or a prompt.

    Raises:
        BadSecret: no secret is given, or it is invalid.
    """
    from rmb_peer.protocol.identity import Identity

    secret = read_secret(arguments.mnemonic, arguments.mnemonic_file)
    return Identity.from_secret(secret, arguments.key_type or KEY_TYPES[0], os.urandom)


def optional_identity(arguments: argparse.Namespace) -> "Identity | None":
    """Load the identity if a secret is given, else return None without prompting. For read-only actions."""
    has_secret = arguments.mnemonic or arguments.mnemonic_file or variable(SECRET_VARIABLE)
    return read_identity(arguments) if has_secret else None


def relay_names(registry: "Registry", relays: list[str]) -> frozenset[str]:
    """Convert relay URLs to relay names, in the form that twin records in `registry` use.

    For tfchain, the names have no port.
    """
    from rmb_peer.protocol.names import relay_of_url, relay_set
    from rmb_peer.registry.tfchain.records import chain_relays
    from rmb_peer.registry.tfchain.registry import TfchainRegistry

    names = relay_set([relay_of_url(url) for url in relays])
    return chain_relays(names) if isinstance(registry, TfchainRegistry) else names


def twin_id(text: str) -> int:
    """Parse a twin id, for argparse."""
    if not (text.isascii() and text.isdigit()) or len(text) > 10 or not 1 <= int(text) <= _TWIN_ID_MAX:
        raise argparse.ArgumentTypeError(f"invalid twin id {text[:20]!r}: expected a number from 1 to {_TWIN_ID_MAX}")
    return int(text)


def twin_or_name(text: str) -> int | str:
    """Parse a twin id or a site name, for argparse."""
    return text if names_a_site(text) else twin_id(text)


def account_type(text: str) -> bytes:
    """Parse a twin's public signing key (its account), given in hexadecimal or as a Substrate SS58 address, for
    argparse.
    """
    from rmb_peer.protocol.ss58 import decode_account

    try:
        return decode_account(text)
    except ValueError as error:
        raise argparse.ArgumentTypeError(str(error)) from None


def told_failures(action: Callable[[], Coroutine[Any, Any, int]], prog: str = PROG) -> int:
    """Run the async function `action` and return its result, an exit code.

    If it raises an expected error, such as a bad secret or a registry's refusal, print a message prefixed with `prog`
    and return the exit code for that error.
    """
    import asyncio
    import logging

    from rmb_peer.protocol.errors import BadRequest, BadSecret
    from rmb_peer.registry.errors import NotAdmitted, RateLimited, RegistryRefused, RegistryUnavailable, TwinChanged
    from rmb_peer.registry.tfchain.errors import OutcomeUnknown

    log = logging.getLogger("rmb.chain")
    level = log.level
    log.setLevel(logging.ERROR)  # errors are reported below
    try:
        return asyncio.run(action())
    except BadSecret as error:
        complain(prog, str(error))
        return EXIT_FAILED
    except BadRequest as error:
        complain(prog, str(error))
        return EXIT_USAGE
    except RegistryRefused as error:
        complain(prog, printable(error.detail))
        return EXIT_FAILED
    except (OutcomeUnknown, RateLimited) as error:
        complain(prog, printable(error.detail))
        return EXIT_TIMEOUT
    except (TwinChanged, NotAdmitted) as error:
        complain(prog, printable(error.detail))
        return EXIT_FAILED
    except RegistryUnavailable as error:
        reason = printable(error.detail)
        hint = "Name another with --registry, --substrate or --relay"
        complain(prog, f"the registry does not respond: {reason.rstrip('.')}. {hint}")
        return EXIT_TIMEOUT
    finally:
        log.setLevel(level)


def twin_fields(twin: "Twin") -> dict[str, Any]:
    """Return the `--json` fields of a twin record."""
    from rmb_peer.protocol.ss58 import encode_account

    keys = [{"key": encode_account(key.key), "from": key.from_s, "until": key.until_s} for key in twin.keys]
    return {
        "id": twin.id,
        "account": encode_account(twin.account),
        "account_hex": twin.account.hex(),
        "relays": sorted(twin.relays),
        "public_key": None if twin.public_key is None else twin.public_key.hex(),
        "version": twin.version,
        **({"working_keys": keys} if keys else {}),
        **({"former_roots": [encode_account(root.account) for root in twin.roots]} if twin.roots else {}),
    }


_LABELS = {
    "id": "twin",
    "account": "account (SS58)",
    "account_hex": "account (hex)",
    "relays": "relays",
    "public_key": "encryption key (hex)",
    "version": "version",
}


def print_twin(twin: "Twin", as_json: bool) -> None:
    """Print a twin record as a JSON object or as labelled lines."""
    from rmb_peer.protocol.fingerprint import fingerprint

    fields = twin_fields(twin)
    if as_json:
        print(json.dumps(fields))
        return
    shown = fields | {
        "relays": printable(" ".join(fields["relays"])) or "none",
        "public_key": fields["public_key"] or "none: it receives plain payloads",
    }
    fingerprints = {"fingerprint": fingerprint(twin.account)}  # for people; programs compare the account
    lines = {label: str(shown[name]) for name, label in _LABELS.items()} | fingerprints
    for number, key in enumerate(fields.get("working_keys", ()), 1):
        until = time.strftime("%Y-%m-%d %H:%M UTC", time.gmtime(key["until"]))
        lines[f"working key {number}"] = f"{key['key']} until {until}"
    for number, root in enumerate(fields.get("former_roots", ()), 1):
        lines[f"former root {number}"] = root
    print_fields(lines)

"""`rmb-peer keys`: creates an identity, shows its public parts, or changes its keys (spec rmb 3).

It prints a secret only for `new` and `show --secret`.
"""

import argparse
import io
import json
import os
from contextlib import redirect_stdout
from pathlib import Path
from typing import TYPE_CHECKING

from rmb_peer.commands.keys.change import PROG, add_changes
from rmb_peer.commands.keys.verify import add_verify
from rmb_peer.commands.shared.command_line import EXIT_FAILED, EXIT_OK, add_action, complain, make_parser, print_fields
from rmb_peer.commands.shared.secret import add_secret_flags, read_secret, write_secret
from rmb_peer.commands.shared.site import add_site_defaults
from rmb_peer.protocol.signatures import KEY_TYPES, KeyType
from rmb_peer.runtime.files.secret_output import add_output_flag, print_secret, warn_if_readable

if TYPE_CHECKING:
    from rmb_peer.protocol.identity import Identity


ENTROPY_BYTES = {12: 16, 24: 32}
"""Bytes of entropy for each mnemonic length in words (BIP-39)."""

_EPILOG = """\
examples:
  rmb-peer keys new                         print a new identity, its mnemonic included
  rmb-peer keys new --out gateway.mnemonic  keep the mnemonic in a file that only you can read
  rmb-peer keys show --mnemonic-file gateway.mnemonic
  RMB_MNEMONIC="word word ..." rmb-peer keys show -k ed25519 --json
  rmb-peer keys show                        the identity of the site here; without one, prompt for the mnemonic
  rmb-peer keys rotate --mnemonic-file root.mnemonic --out gateway.key --relay wss://relay.example.org
  rmb-peer keys revoke --all --mnemonic-file root.mnemonic --relay wss://relay.example.org
  rmb-peer keys root --mnemonic-file root.mnemonic --out new-root.mnemonic --relay wss://relay.example.org
  rmb-peer keys verify --relay wss://relay.example.org < request.json

The mnemonic is the identity: anyone who has it can use your twin. Keep a copy in a safe place. With a relay-hosted or
file registry, `rotate` gives the gateway a key of its own that can be revoked.

--json: one object: key_type, account (SS58), account_hex, public_key (hex; the encryption key that the gateway
publishes); with `new` mnemonic or mnemonic_file; with `show --secret` mnemonic (null for a seed) and seed.
With `rotate`, `revoke` and `root` the record, as from `rmb-peer twin show`; with `verify` twin, cmd, dst and key.
For a file registry, `rotate`, `revoke` and `root` print the entry to add (--json: entry) and exit with 1.

exit codes:
  0  done
  1  the secret cannot be used, the file cannot be written, the registry rejects the change, or the proof is invalid
  2  wrong usage
  3  the registry does not respond
"""


def build_parser() -> argparse.ArgumentParser:
    """Build the argument parser of `rmb-peer keys`."""
    parser = make_parser(PROG, "Create an identity, show its public parts, or change its keys.", _EPILOG)
    actions = parser.add_subparsers(dest="action", required=True, metavar="new|show|rotate|revoke|root|verify")
    new = add_action(actions, "new", "create a new identity", _EPILOG)
    new.add_argument(
        "--words", type=int, choices=tuple(ENTROPY_BYTES), default=12, help="length of the mnemonic (default 12)"
    )
    new.add_argument("--out", type=Path, metavar="FILE", help="write the mnemonic to a new file instead of printing it")
    show = add_action(actions, "show", "show the public parts of an identity", _EPILOG)
    add_secret_flags(show)
    add_site_defaults(show, relays=False)
    show.add_argument("--secret", action="store_true", help="show the secret parts, too")
    add_output_flag(show, "the result")
    for action in (new, show):
        action.add_argument(
            "-k",
            "--key-type",
            type=str.lower,
            choices=KEY_TYPES,
            default=KEY_TYPES[0] if action is new else None,
            help="key type (default sr25519)",
        )
        action.add_argument("--json", action="store_true", help="print one JSON object")
    add_changes(actions, _EPILOG)
    add_verify(add_action(actions, "verify", "verify the signature of a request on standard input", _EPILOG))
    return parser


def main(argv: list[str]) -> int:
    """Run `rmb-peer keys` and return its exit code; the help lists the codes."""
    arguments = build_parser().parse_args(argv)
    if "run" in arguments:
        return int(arguments.run(arguments))
    from rmb_peer.protocol.errors import BadSecret

    try:
        fields = _new(arguments) if arguments.action == "new" else _show(arguments)
    except BadSecret as error:
        complain(PROG, str(error))
        return EXIT_FAILED
    except OSError as error:
        complain(PROG, f"cannot write {error.filename}: {error.strerror}")
        return EXIT_FAILED
    if arguments.action == "show" and arguments.output:
        with redirect_stdout(io.StringIO()) as text:
            _print(fields, as_json=arguments.json)
        print_secret(PROG, text.getvalue().rstrip("\n"), arguments.output)
        return EXIT_OK
    if "mnemonic" in fields:
        warn_if_readable(PROG, "--out" if arguments.action == "new" else "--output")
    _print(fields, as_json=arguments.json)
    return EXIT_OK


def _new(arguments: argparse.Namespace) -> dict[str, str | None]:
    from rmb_peer.protocol.secret import mnemonic_of

    mnemonic = mnemonic_of(os.urandom(ENTROPY_BYTES[arguments.words]))
    fields = _public(_identity(mnemonic, arguments.key_type))
    if arguments.out is None:
        return fields | {"mnemonic": mnemonic}
    write_secret(arguments.out, mnemonic)
    return fields | {"mnemonic_file": str(arguments.out)}


def _show(arguments: argparse.Namespace) -> dict[str, str | None]:
    from rmb_peer.protocol.secret import mini_secret

    secret = read_secret(arguments.mnemonic, arguments.mnemonic_file)
    fields = _public(_identity(secret, arguments.key_type))
    if not arguments.secret:
        return fields
    return fields | {
        "mnemonic": None if secret.startswith("0x") else " ".join(secret.split()),
        "seed": "0x" + mini_secret(secret).hex(),
    }


def _identity(secret: str, key_type: KeyType) -> "Identity":
    from rmb_peer.protocol.identity import Identity

    return Identity.from_secret(secret, key_type, os.urandom)


def _public(identity: "Identity") -> dict[str, str | None]:
    from rmb_peer.protocol.ss58 import encode_account

    return {
        "key_type": identity.signer.key_type,
        "account": encode_account(identity.account),
        "account_hex": identity.account.hex(),
        "public_key": identity.public_key.hex(),
    }


_LABELS = {
    "key_type": "key type",
    "account": "account (SS58)",
    "account_hex": "account (hex)",
    "public_key": "encryption key (hex)",
    "mnemonic": "mnemonic",
    "mnemonic_file": "mnemonic is in",
    "seed": "seed",
}


def _print(fields: dict[str, str | None], as_json: bool) -> None:
    if as_json:
        print(json.dumps(fields))
    else:
        from rmb_peer.protocol.fingerprint import fingerprint

        account = bytes.fromhex(fields["account_hex"] or "")
        shown = {_LABELS[name]: value or "-" for name, value in fields.items()}
        print_fields(shown | {"fingerprint": fingerprint(account)})  # for people; programs compare the account

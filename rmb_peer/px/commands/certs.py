"""`px certs`: creates, renews and lists the certificates of a px cluster's root CA and members."""
# ruff: noqa: T201 - a command prints

import argparse
import sys
from collections.abc import Callable
from pathlib import Path


def add_actions(parser: argparse.ArgumentParser) -> None:
    """Add the actions of `px certs` and their flags to `parser`."""
    actions = parser.add_subparsers(metavar="ACTION", required=True)

    def add(name: str, run: Callable[[argparse.Namespace], int], text: str) -> argparse.ArgumentParser:
        action = actions.add_parser(name, prog=f"px certs {name}", help=text, description=text, allow_abbrev=False)
        action.set_defaults(run=run)
        action.add_argument("folder", type=Path, metavar="FOLDER", help="directory with the cluster's files")
        if name != "show":
            action.add_argument(
                "--root-key", type=Path, metavar="FILE", help="private key of the root CA (default: FOLDER/root.key)"
            )
        if name in ("root", "node"):
            action.add_argument("--force", action="store_true", help="overwrite an existing key and certificate")
        if name in ("new", "add"):
            action.add_argument(
                "members", nargs="*", metavar="NAME=HOST:PORT", help="a member's name and public address"
            )
        return action

    add("new", _new, "create a root CA, and a certificate and a configuration file for each member")
    add("add", _add, "create the files of a new member, and add it to the others' configuration files")
    add("renew", _renew, "issue a new certificate for each member's existing key")
    add("root", _root, "create only a root CA")
    node = add("node", _node, "create only a member's certificate and key")
    node.add_argument("name", metavar="NAME[=HOST]", help="the member's name, and an address for its certificate")
    add("show", _show, "list the certificates in a directory or file, with their expiry dates")


def _members(parsed: argparse.Namespace) -> list[str]:
    if not parsed.members:
        raise ValueError("specify the members, for example alpha=10.0.0.1:7401")
    return list(parsed.members)


def _keep_safe(parsed: argparse.Namespace) -> int:
    key = parsed.root_key or parsed.folder / "root.key"
    print(f"{key} signs new certificates. No member needs it: keep it somewhere safe.")
    return 0


def _warn_of_root(parsed: argparse.Namespace) -> int:
    from rmb_peer.px.commands.bootstrap import short_root_warning

    if warning := short_root_warning(parsed.folder, parsed.root_key):
        print(f"px: warning: {warning}", file=sys.stderr)
    return 0


def _new(parsed: argparse.Namespace) -> int:
    from rmb_peer.px.commands.bootstrap import make_cluster

    configs = make_cluster(parsed.folder, _members(parsed), root_key=parsed.root_key)
    print("Copy root.pem and each member's three files to its machine, and start the member there:")
    print("\n".join(f"  px {config}" for config in configs))
    return _keep_safe(parsed)


def _add(parsed: argparse.Namespace) -> int:
    from rmb_peer.px.commands.bootstrap import add_members

    configs = add_members(parsed.folder, _members(parsed), parsed.root_key)
    print("Copy these to their machines, and the new member's certificate and key with root.pem:")
    print("\n".join(f"  {config}" for config in configs))
    print("Running members reload them. Start the new one, and make it a voter: px members CONFIG.json add NAME")
    return _warn_of_root(parsed)


def _renew(parsed: argparse.Namespace) -> int:
    from rmb_peer.px.commands.bootstrap import renew

    print(*renew(parsed.folder, parsed.root_key), sep="\n")
    print("Copy each to its machine; running members reload it automatically.")
    return _warn_of_root(parsed)


def _root(parsed: argparse.Namespace) -> int:
    from rmb_peer.px.commands.bootstrap import write_root

    write_root(parsed.folder, parsed.root_key, force=parsed.force)
    return _keep_safe(parsed)


def _node(parsed: argparse.Namespace) -> int:
    from rmb_peer.px.commands.bootstrap import write_member

    name, _, host = parsed.name.partition("=")
    print(*write_member(parsed.folder, name, host, parsed.root_key, force=parsed.force), sep="\n")
    return _warn_of_root(parsed)


def _show(parsed: argparse.Namespace) -> int:
    from rmb_peer.px.certs import days_left, invalid_now, names_of, read_certificates

    paths = sorted(parsed.folder.glob("*.pem")) if parsed.folder.is_dir() else [parsed.folder]
    if not paths:
        raise ValueError(f"{parsed.folder} contains no .pem file")
    for path in paths:
        for one in read_certificates(path):
            names = ", ".join(names_of(one)) or one.subject.rfc4514_string()
            left = invalid_now(one) or f"{days_left(one)} days left"
            print(
                f"{path}: {names}; by {one.issuer.rfc4514_string()}; until {one.not_valid_after_utc:%Y-%m-%d}, {left}"
            )
    return 0

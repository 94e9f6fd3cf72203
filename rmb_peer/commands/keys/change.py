"""`rmb-peer keys rotate`, `revoke` and `root`: changes a twin's keys while keeping its id (spec sealed 8)."""

import argparse
import json
import os
import time
from collections.abc import Callable
from typing import TYPE_CHECKING, NamedTuple

from rmb_peer.commands.shared.command_line import EXIT_FAILED, EXIT_OK, add_action, complain
from rmb_peer.commands.shared.secret import write_secret
from rmb_peer.commands.twin.common import (
    account_type,
    add_identity_flags,
    add_registry_flags,
    default_relays,
    open_named,
    print_twin,
    read_identity,
    told_failures,
)
from rmb_peer.runtime.configuration.quantities import read_whole_duration
from rmb_peer.runtime.configuration.relay_values import relay_url
from rmb_peer.runtime.configuration.settings import Several, flag_type, list_type, path_type

if TYPE_CHECKING:
    from rmb_peer.protocol.identity import Identity
    from rmb_peer.protocol.twin import Twin
    from rmb_peer.registry.base import Registry

PROG = "rmb-peer keys"

DAY_S = 24 * 3600
DAYS_MAX = 36_500
_ENTROPY_BYTES = 16


class _Change(NamedTuple):
    """A planned change of a twin's keys.

    Attributes:
        twin: the new registry record.
        root: the twin's root key (its account), which signs the record.
        mnemonic: the secret of a newly created key, if any.
        advice: what the operator has to do next.
    """

    twin: "Twin"
    root: "Identity"
    mnemonic: str | None
    advice: str


def add_changes(actions: "argparse._SubParsersAction[argparse.ArgumentParser]", epilog: str) -> None:
    """Add the key-changing actions of `rmb-peer keys`, each of which needs the mnemonic of the twin's root key.

    The root key is the twin's account key. `rotate` creates a temporary signing key, `revoke` revokes such keys, and
    `root` replaces the root key.
    """
    rotate = add_action(actions, "rotate", "create a working key, so that the root key can stay offline", epilog)
    rotate.add_argument(
        "--days",
        type=flag_type(read_whole_duration, 1, DAYS_MAX, in_days=True),
        default=365,
        metavar="N",
        help="days for which the key is valid (default 365)",
    )
    rotate.add_argument("--keep", action="store_true", help="keep other working keys (default: they expire in a day)")
    revoke = add_action(actions, "revoke", "revoke working keys immediately", epilog)
    revoke.add_argument("key", nargs="*", type=account_type, metavar="KEY", help="a key listed by `rmb-peer twin show`")
    revoke.add_argument("--all", action="store_true", help="every working key")
    root = add_action(actions, "root", "replace the root key with a new one", epilog)
    for action in (rotate, root):
        action.add_argument(
            "--out", type=path_type, required=True, metavar="FILE", help="new file for the new key's mnemonic"
        )
    for action, plan in ((rotate, _rotate), (revoke, _revoke), (root, _root)):
        add_twin_flags(action)
        action.set_defaults(run=lambda arguments, plan=plan: told_failures(lambda: _change(arguments, plan), PROG))


def add_twin_flags(action: argparse.ArgumentParser) -> None:
    """Add the flags that select the registry and the caller's identity, and `--json`."""
    add_registry_flags(action)
    action.add_argument(
        "--relay", action=Several, type=list_type(relay_url), metavar="URL", help="relay whose registry to use"
    )
    add_identity_flags(action)
    action.add_argument("--json", action="store_true", help="print one JSON object")


async def _change(
    arguments: argparse.Namespace, plan: "Callable[[argparse.Namespace, Twin, Identity, int], _Change]"
) -> int:
    from rmb_peer.commands.keys.last_change import current_twin
    from rmb_peer.protocol.ss58 import encode_account
    from rmb_peer.registry.errors import EntryToEdit, RegistryRefused

    root = read_identity(arguments)
    registry = open_named(arguments, arguments.relay or default_relays(), root, writes=True)
    try:
        twin = await current_twin(registry, root.account, arguments.config)
        if twin is None:
            raise RegistryRefused("this key has no twin: check --key-type, or create one with `rmb-peer twin create`")
        if twin.account != root.account:
            account = encode_account(twin.account)
            raise RegistryRefused(f"this is a working key of twin {twin.id}: give the mnemonic of its root, {account}")
        change = plan(arguments, twin, root, int(time.time()))
        await _write(change, registry, arguments, twin)
        await _check_not_undone(registry, twin, change.twin)
    except EntryToEdit as edit:
        print(json.dumps({"entry": edit.entry}) if arguments.json else edit.entry)
        then = "" if change.mnemonic is None else f". Then: {change.advice}"
        complain(PROG, f"nothing has changed yet: {edit.detail}{then}")
        return EXIT_FAILED
    finally:
        await registry.close()
    print_twin(change.twin, arguments.json)
    complain(PROG, change.advice)
    return EXIT_OK


async def _write(change: _Change, registry: "Registry", arguments: argparse.Namespace, before: "Twin") -> None:
    """Save the new key's mnemonic to the `--out` file, then publish the changed record to the registry.

    The file is written first, so that the record never lists a key whose secret was lost. The record is then
    compared with `before` once more, because a relay of 0.11.0 accepts any later version.
    """
    from rmb_peer.commands.keys.last_change import save_change
    from rmb_peer.protocol.errors import BadSecret
    from rmb_peer.protocol.twin_record import sign_twin
    from rmb_peer.registry.errors import EntryToEdit, RegistryRefused, RegistryUnavailable

    if change.mnemonic is not None:
        try:
            write_secret(arguments.out, change.mnemonic)
        except OSError as error:
            raise BadSecret(f"cannot write {arguments.out}: {error.strerror}; nothing was changed") from None
    try:
        present = await registry.get_by_account(before.account)  # a suspended site may not read by id
        if present and _keys_of(present) != _keys_of(before):
            raise RegistryRefused("the record has changed meanwhile: check it, and try again")
        record = sign_twin(change.twin, change.root.signer)
        await registry.put_keys(record, follows=before.version)
        save_change(registry, record, arguments.config)
    except EntryToEdit:
        raise
    except (RegistryRefused, RegistryUnavailable):
        if change.mnemonic is not None:  # a rejection may be that of a retry whose first attempt succeeded
            complain(PROG, f"delete {arguments.out} only if `rmb-peer twin show {change.twin.id}` shows no new key")
        raise


async def _check_not_undone(registry: "Registry", before: "Twin", written: "Twin") -> None:
    """Raise `RegistryRefused` if a later record lacks a key that was added, or has one that was removed."""
    from rmb_peer.registry.errors import RegistryRefused, RegistryUnavailable

    try:
        present = await registry.get(written.id)
    except (RegistryRefused, RegistryUnavailable):  # the write was confirmed, and a replaced root may no longer read
        return
    changed = _keys_of(before) ^ _keys_of(written)
    if present and present.version > written.version and changed & (_keys_of(present) ^ _keys_of(written)):
        advice = f"check `rmb-peer twin show {written.id}`, and try again"
        raise RegistryRefused(f"another command has undone this change at the same time: {advice}")


def _keys_of(twin: "Twin") -> set[bytes]:
    return {twin.account, *(key.key for key in twin.keys)}


def _new_key(like: "Identity") -> "tuple[Identity, str]":
    from rmb_peer.protocol.identity import Identity
    from rmb_peer.protocol.secret import mnemonic_of

    mnemonic = mnemonic_of(os.urandom(_ENTROPY_BYTES))
    return Identity.from_secret(mnemonic, like.signer.key_type, os.urandom), mnemonic


def _rotate(arguments: argparse.Namespace, twin: "Twin", root: "Identity", now_s: int) -> _Change:
    from rmb_peer.protocol.working_keys import with_new_key

    key, mnemonic = _new_key(root)
    others_until_s = None if arguments.keep else now_s + DAY_S
    changed = with_new_key(twin, key.signer, now_s, now_s + arguments.days * DAY_S, others_until_s)
    advice = f"restart the gateway with --mnemonic-file {arguments.out}"
    if not twin.keys:
        advice += ", and store the root key offline. Other sites must then support sealed format 2"
    elif not arguments.keep:
        advice += " within a day: then the other working keys expire"
    return _Change(changed, root, mnemonic, advice)


def _revoke(arguments: argparse.Namespace, twin: "Twin", root: "Identity", now_s: int) -> _Change:
    from rmb_peer.protocol.errors import BadRequest
    from rmb_peer.protocol.ss58 import encode_account
    from rmb_peer.protocol.working_keys import without_keys

    listed = {key.key for key in twin.keys}
    there = f"twin {twin.id} has {', '.join(sorted(map(encode_account, listed))) or 'none'}"
    if twin.account in arguments.key:
        raise BadRequest("that is the root: replace it with `rmb-peer keys root`")
    if bool(arguments.key) == arguments.all:
        raise BadRequest(f"name working keys, or give --all; {there}")
    if unknown := set(arguments.key) - listed:
        raise BadRequest(f"{encode_account(min(unknown))} is not a working key; {there}")
    changed = without_keys(twin, set(arguments.key) or listed, now_s)
    return _Change(changed, root, None, "revoked: relays and gateways are notified within seconds")


def _root(arguments: argparse.Namespace, twin: "Twin", root: "Identity", now_s: int) -> _Change:
    from rmb_peer.protocol.working_keys import with_new_root

    new, mnemonic = _new_key(root)
    advice = f"the root is in {arguments.out} now, and the old one is invalid: restart programs that use it"
    return _Change(with_new_root(twin, root.signer, new.account, new.public_key, now_s), new, mnemonic, advice)

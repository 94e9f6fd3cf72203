"""What `rmb-relay restore` does for a named network: the directory that it replaces is merged into the restored one.

That directory is first copied to a key which a restore spares, so an interrupted restore can be repeated without loss.
"""

import argparse
import asyncio
from collections.abc import Iterator
from contextlib import suppress
from itertools import chain
from pathlib import Path
from typing import Any

import orjson
from redis.exceptions import ResponseError

from relay.commands.restored_invitations import settle_invitations
from relay.commands.store import opened_store
from relay.directory.alarm import note_loss
from relay.directory.history.records import KEPT
from relay.directory.identity import NetworkIdentity, parse_network
from relay.directory.store import KEY_REPLACED, PAGE, DirectoryStore
from relay.entrance.certificates import CertificateBad
from relay.entrance.own_certificate import parse_key
from relay.store import keys
from relay.store.answers import answer_of
from rmb_peer.protocol.directory.entry import Entry
from rmb_peer.protocol.directory.facts import INVITATIONS, PRIMARY_PLACE
from rmb_peer.protocol.directory.keys_fact import KEYS_PLACE
from rmb_peer.protocol.errors import BadRequest, InvalidSignature
from rmb_peer.protocol.tls_pins import pin_of_key
from rmb_peer.registry.errors import RegistryUnavailable
from rmb_peer.store.archive import check_archive, strings_of
from rmb_peer.store.backup import BackupFailed
from rmb_peer.store.data_format import RESTORING

_MALFORMED = (ValueError, KeyError, TypeError, BadRequest, InvalidSignature)
_INVITATIONS = b"invitations"
_WITHDRAWALS = b"withdrawals"


def stored_network(redis: Any) -> NetworkIdentity | None:
    """Return the network in a relay's Redis; `None` if there is none, or it is unreadable."""
    network = None
    with suppress(*_MALFORMED):
        network = parse_network(stored := redis.get(keys.NETWORK) or b"")
        with suppress(ResponseError):  # a damaged directory must not hide the network
            network = parse_network(stored, redis.hget(keys.DIRECTORY_ENTRIES, str(KEYS_PLACE)))
    return network


def network_in(stored: bytes | None) -> NetworkIdentity | None:
    """Parse a backup's value of `keys.NETWORK`; `None` if it is missing or unreadable."""
    with suppress(*_MALFORMED):
        return parse_network(stored or b"")
    return None


def stored_pin(redis: Any) -> str | None:
    """Return the pin of the key of `--tls own`; `None` if there is none, or it is unreadable."""
    with suppress(CertificateBad, ResponseError):
        return pin_of_key(parse_key(redis.get(keys.TLS_KEY) or b"", keys.TLS_KEY).public_key())
    return None


def _is_unused(redis: Any) -> bool:
    """Return whether the directory shows that no site, partner or second relay has ever joined."""
    places = {place.decode(errors="replace") for place in redis.hkeys(keys.DIRECTORY_ENTRIES)}
    facts = {place for place in places if place.partition(" ")[0] not in (*KEPT, INVITATIONS)}
    return str(PRIMARY_PLACE) in facts and len(facts) <= 2  # the other one is the relay's own entry


def keep_directory(redis: Any, network: NetworkIdentity, file: Path) -> None:
    """Set the directory of `network`, its invitations' hashes and its withdrawals aside before `file` is restored.

    Raises:
        BackupFailed: the backup would delete a network that is in use, or has a signing key that was replaced.
    """
    check_archive(file)
    other = network_in(*strings_of(file, keys.NETWORK))
    if other is None or other.key != network.key:
        if _is_unused(redis):
            return
        source = f"another network ({other.name}, with another key)" if other else "no named network"
        raise BackupFailed(
            f"{file} holds {source}, and would delete the network {network.name} and its key: nothing was "
            "changed. To use this backup, restore it into another data directory or database"
        )
    if network.keys.is_later_than(other.keys):
        raise BackupFailed(
            f"{file} is from before the network's signing key was replaced, and would bring the former keys back: "
            "nothing was changed. If there is no later backup, restore this one into another data directory or "
            "database, and run `rmb-relay replace-key` there"
        )
    if other.keys.is_later_than(network.keys):  # this directory is void
        return
    for page in _pages(redis, keys.DIRECTORY_ENTRIES):
        redis.hset(keys.DIRECTORY_REPLACED, mapping={value.partition(b" ")[0]: value for value in page.values()})
    if not redis.hexists(keys.FORMAT, RESTORING):  # otherwise these are the backup's already
        with suppress(ResponseError):  # a damaged key must not block the restore
            redis.hset(keys.DIRECTORY_REPLACED, _INVITATIONS, b" ".join(redis.hkeys(keys.INVITATIONS)))
        with suppress(ResponseError):
            if recorded := redis.hgetall(keys.NETWORK_WITHDRAWALS):  # JSON, so without line breaks
                redis.hset(keys.DIRECTORY_REPLACED, _WITHDRAWALS, b"\n".join(chain(*recorded.items())))


def merge_kept(redis: Any, flags: argparse.Namespace) -> list[str]:
    """Merge the entries that were set aside into the restored directory, settle invitations, and return a report.

    Raises:
        BackupFailed: Redis has failed.
    """
    if (network := stored_network(redis)) is None:
        return []
    if redis.hexists(keys.DIRECTORY_STATE, "later"):
        redis.unlink(keys.DIRECTORY_REPLACED)
        return [f"Note: {KEY_REPLACED}."]
    if recorded := redis.hget(keys.DIRECTORY_REPLACED, _WITHDRAWALS):
        redis.hset(keys.NETWORK_WITHDRAWALS, items=recorded.split(b"\n"))
        redis.set(keys.NETWORK_WITHDRAWALS_DUE, 1)
    try:
        added, invalid = asyncio.run(_merge(redis, flags, network))
        invitations = asyncio.run(_settle(flags, network, redis.hget(keys.DIRECTORY_REPLACED, _INVITATIONS)))
    except RegistryUnavailable as error:
        raise BackupFailed(f"{error.detail}: run the restore again") from None
    if not redis.unlink(keys.DIRECTORY_REPLACED):
        return invitations
    lines = [f"The network {network.name} keeps its sites, groups and removals: {added} later changes were merged."]
    lines += [f"{invalid} entries of the replaced directory were invalid: check `rmb-relay sites`."] * bool(invalid)
    return lines + invitations


async def _settle(flags: argparse.Namespace, network: NetworkIdentity, kept: bytes | None) -> list[str]:
    async with opened_store(flags) as store:
        return list(await answer_of(settle_invitations(store, network, None if kept is None else set(kept.split()))))


async def _merge(redis: Any, flags: argparse.Namespace, network: NetworkIdentity) -> tuple[int, int]:
    added = invalid = 0
    async with opened_store(flags) as store:
        await note_loss(store)
        directory = DirectoryStore(store)
        for page in _pages(redis, keys.DIRECTORY_REPLACED):
            page.pop(_INVITATIONS, None)
            page.pop(_WITHDRAWALS, None)
            entries = _valid(page, network)
            invalid += len(page) - len(entries)
            added += sum(one.entry.place.channel not in KEPT for one in await directory.merge(entries) or ())
    return added, invalid


def count_entries(redis: Any, network: NetworkIdentity) -> tuple[int, int]:
    """Return the numbers of valid and of invalid entries in the stored directory."""
    valid = sum(len(_valid(page, network)) for page in _pages(redis, keys.DIRECTORY_ENTRIES))
    return valid, redis.hlen(keys.DIRECTORY_ENTRIES) - valid


def _valid(page: dict[bytes, bytes], network: NetworkIdentity) -> list[Entry]:
    entries = []
    for value in page.values():
        with suppress(*_MALFORMED):
            entry = Entry.from_json(orjson.loads(value.split(b" ", 2)[-1]))
            network.keys.after([entry]).verify(entry)  # the recovery key may be newer than the backup
            entries.append(entry)
    return entries


def _pages(redis: Any, key: str) -> Iterator[dict[bytes, bytes]]:
    cursor = None
    while cursor != 0:
        cursor, page = redis.hscan(key, cursor or 0, count=PAGE)
        if page:
            yield page

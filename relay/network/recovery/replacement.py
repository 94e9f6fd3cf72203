"""Gives a stopped relay and its network new keys."""

import secrets
import time
from collections.abc import Mapping
from typing import Any

import orjson

from relay.directory.application import NameTaken, listed_as
from relay.directory.arrivals import clock_us, stored_form
from relay.directory.history.records import KEPT, Record
from relay.directory.identity import NetworkIdentity
from relay.directory.store import DirectoryStore
from relay.entrance.own_certificate import new_key, parse_key
from relay.federation.identity import KEY_BYTES, RelayIdentity, parse_identity
from relay.network.changes import unchanged
from relay.network.recovery.history import new_history
from relay.network.recovery.review import Review
from relay.network.recovery.signing import sign_again
from relay.signin.invitations import RelayDescription
from relay.signin.new_secrets import PENDING, finish_replacement
from relay.store import keys
from rmb_peer.protocol.directory.entry import Entry, Place
from rmb_peer.protocol.directory.facts import Fact, Primary, Relay, Retirement, fact_of
from rmb_peer.protocol.directory.keys_fact import KEYS_PLACE, Keys
from rmb_peer.protocol.directory.state import Directory
from rmb_peer.protocol.signatures import Ed25519Signer, Signer
from rmb_peer.protocol.tls_pins import pin_of_key


async def latest_keys(store: DirectoryStore) -> Keys:
    """Return the latest keys of which the relay has heard, or raise `RegistryRefused`."""
    stated = await store.later() or await store.get([KEYS_PLACE])
    if not stated or not isinstance(fact := fact_of(stated[0]), Keys):
        advice = "Create one with `rmb-relay recovery-key FILE`, and wait until the sites have it"
        raise unchanged("this relay's data names no recovery key", advice)
    return fact


async def check_ready(redis: Any, own_key: bytes, recovery: Signer, file_key: bytes | None) -> None:
    """Raise `RegistryRefused` unless `replace_keys` may be called. `file_key` is the public key of a new key file."""
    store = DirectoryStore(redis)
    if recovery.account != (await latest_keys(store)).recovery:
        raise unchanged("this is not the network's recovery key", "Give the file that `rmb-relay recovery-key` wrote")
    if await redis.zcount(keys.PROCESSES, (await redis.time())[0] * 1000, "+inf"):
        raise unchanged("the relay is running", "Stop it, wait a few seconds, and try again")
    advice = "Create a key with `rmb-peer keys new --out FILE`, and give it with --new-key-file"
    if file_key is None:
        if (seed := await redis.get(keys.IDENTITY)) is None or parse_identity(seed).public_key != own_key:
            raise unchanged("this relay's own key is in a --key-file", advice)
    elif file_key in (own_key, recovery.account) or await store.get(
        [Relay(file_key, "").place, Retirement(file_key).place]
    ):
        raise unchanged("the key in --new-key-file is not new", advice)


async def replace_keys(
    redis: Any,
    network: NetworkIdentity,
    about: RelayDescription,
    review: Review,
    recovery: Signer,
    file_key: bytes | None,
    user: str,
) -> None:
    """Make this relay the primary of a directory with the kept values, with new keys. Raises `RegistryRefused`."""
    store = DirectoryStore(redis)
    former = bytes.fromhex(about.key)
    now_s = time.time()
    seed = secrets.token_bytes(KEY_BYTES)
    identity = secrets.token_bytes(KEY_BYTES)
    key = file_key or RelayIdentity(identity).public_key
    signer = Ed25519Signer(seed)
    former_tls = await redis.get(keys.TLS_KEY)
    tls = new_key()
    pin = about.tls_pin and _pin_of(tls)
    kept = {place: entry for place, entry in review.kept.items() if place.channel not in KEPT}
    own = _own_entry(kept, about)._replace(key=key, tls_pin=pin, has_key=True)
    stated = (await latest_keys(store)).replaced(network.key, recovery, signer.account, now_s)
    others = [entry for place, entry in kept.items() if place != Relay(former, "").place]
    first: list[Fact] = [stated, own, Retirement(former), Primary(network.name, key), *review.retirements]
    entries = sign_again(others, first, signer, now_s)
    blank = Record(now_s, own.name, user, entries[0].version.sequence, ())
    entries += new_history(review, entries, blank, network.seed, seed)
    pending = {
        "seed": seed.hex(),
        "notes": stored_form(review.notes_for(entries, {fact.place for fact in first}, await clock_us(redis))),
        "about": {"key": key.hex(), "tls_pin": pin},
        "secrets": {
            keys.IDENTITY: None if file_key else identity.hex(),
            keys.TLS_KEY: tls.decode() if pin or former_tls else None,
        },
        "former": [about.key, _pin_of(former_tls) if former_tls else about.tls_pin],
    }
    await redis.hset(keys.REPLACED_KEYS, PENDING, orjson.dumps(pending))
    await store.sync_to_disk()
    await store.reset(network.after(entries).keys, entries)
    if not await finish_replacement(redis):
        raise unchanged("another command has replaced the key meanwhile", "Run this one again")


def _own_entry(kept: Mapping[Place, Entry], about: RelayDescription) -> Relay:
    """Return this relay at the address of its last start, with its former names."""
    own = Relay(bytes.fromhex(about.key), about.url)
    directory = Directory(entry for place, entry in kept.items() if place != Retirement(own.key).place)
    try:
        return listed_as(directory, directory.relays.get(own.key, own) if about.at_home else own)
    except NameTaken:
        raise unchanged(f"a kept relay has this relay's name, {own.name}", "Drop the change that lists it") from None


def _pin_of(pem: bytes) -> str:
    return pin_of_key(parse_key(pem, f"{keys.TLS_KEY} in Redis").public_key())

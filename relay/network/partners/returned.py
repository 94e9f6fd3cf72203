"""Returns to a partner's relay the entry that a copy of it has signed, of which it may hear from nobody else."""

from contextlib import suppress
from typing import Any

import orjson

from relay.directory.live import LiveDirectory
from relay.store import keys
from relay.store.answers import answer_of
from rmb_peer.protocol.directory.entry import Entry
from rmb_peer.protocol.directory.facts import Relay
from rmb_peer.protocol.directory.partner_facts import PartnerRelay
from rmb_peer.protocol.errors import BadRequest


async def newer_entry(redis: Any, relay: PartnerRelay, request: dict[str, Any]) -> dict[str, Any] | None:
    """Keep the latest entry that a relay has sent about itself. Return it if `request` has an older one.

    The entries in `request` must have been verified.
    """
    place, field = Relay(relay.key, "").place, f"{relay.partner.hex()}:{relay.key.hex()}"
    sent = next((one for one in map(Entry.from_json, request["entries"]) if one.place == place), None)
    held = None
    with suppress(ValueError, BadRequest):
        held = Entry.from_json(orjson.loads(await answer_of(redis.hget(keys.PARTNER_RELAY_ENTRIES, field)) or b""))
    if sent is None or sent == held:
        return None
    if held is not None and held.replaces(sent):
        return held.to_json()
    await answer_of(redis.hset(keys.PARTNER_RELAY_ENTRIES, field, orjson.dumps(sent.to_json())))
    return None


async def take_returned(live: LiveDirectory, page: dict[str, Any]) -> None:
    """Merge this relay's entry, if a page of an extract returns it, or raise `BadRequest` or `InvalidSignature`."""
    if (sent := page.get("newer_entry")) and (entry := Entry.from_json(sent)).place == Relay(live.relay_key, "").place:
        entry.verify(live.network.key)
        await live.store.receive([entry])

"""Tells the operator which relays a suspension or revocation reaches, and what to run where for the others."""

import time
from collections.abc import Sequence

from relay.signin.invitations import Invitations
from relay.store import keys
from relay.store.answers import answer_of
from relay.store.client import Store

_IDS_MAX = 20


async def what_else(store: Store, action: str, twins: Sequence[int]) -> tuple[bool, str | None]:
    """Say how `rmb-relay twins ACTION` reaches all relays.

    Returns:
        whether running it at this relay is enough, and what to run where; `None` if no relay has used this Redis.
    """
    ids = " ".join(map(str, twins)) if 0 < len(twins) <= _IDS_MAX else "TWIN"
    run = f"run `rmb-relay twins {action} {ids}`"
    if await answer_of(store.exists(keys.AGREED_POSITION)):
        return False, f"the registry is shared, and each of its relays keeps its own suspensions: {run} at every relay"
    if (about := await Invitations(store, time.time).about()) is None:
        return False, None
    if about.registry and about.registry[0].startswith(("http://", "https://")):
        return False, f"for all relays, {run} at the relay that hosts the registry, {about.registry[0]}"
    if about.registry or not await answer_of(store.exists(keys.REGISTRY_FEED, keys.REGISTRY_LAST_ID)):
        return False, f"no relay hosts the registry: {run} at every relay"
    return True, f"to reach all relays that use this registry, {run} here"

"""Ends the invitations whose uses a relay may have missed, because it was restored, or replaces a lost primary."""

import time

from relay.directory.identity import NetworkIdentity
from relay.directory.store import DirectoryStore
from relay.network.invitations import InvitationSlots
from rmb_peer.protocol.directory.facts import sign_fact


async def end_limited(store: DirectoryStore, network: NetworkIdentity) -> list[str]:
    """End the invitations that have a limit of uses and have not reached it, and return their names.

    Each ending loses to all later changes of its slot. Raises `RegistryUnavailable`.
    """
    if (signer := network.signer()) is None:
        return []
    held = await InvitationSlots(store, network).read()
    ended = [
        one
        for one, sites in zip(held.values(), await store.invited(list(held)), strict=True)
        if one.terms.sites_max and one.terms.is_open(len(sites), time.time())
    ]
    for one in ended:
        await store.merge([sign_fact(signer, one.ending, one.version.next(0))])
    return [one.terms.name for one in ended]

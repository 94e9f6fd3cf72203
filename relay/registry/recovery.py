"""Decides whether an account may take back a twin id that the registry has lost.

A signed record proves only that its account wants the id. So the account must be admitted like a new twin, and an id
that admits its holder goes only to an account that the operator vouches for.
"""

import logging
from collections.abc import Awaitable, Callable

from relay.registry.access import NotAMember
from relay.registry.store import RegistryStore
from relay.signin.admission import Admission
from rmb_peer.protocol.ss58 import encode_account
from rmb_peer.protocol.twin_record import SignedTwin
from rmb_peer.runtime.logs import event, get_logger

_LOG = get_logger("relay.registry")


async def take_back(
    store: RegistryStore, policy: Admission, record: SignedTwin, by_ticket: Callable[[int | None], Awaitable[bool]]
) -> bool:
    """Store a record under an id that its account does not have here; return whether it is the twin's first.

    `by_ticket` checks the request's ticket for a twin id, or for a new twin, and returns whether one was needed.

    Raises:
        NotAMember: the ticket or the operator's consent is missing. A gateway then keeps its id, and retries.
        InvalidSignature, IdNotYours, VersionNotGreater: see `RegistryStore.store`.
    """
    record.verify()  # before its account can use up an invitation
    twin = record.twin
    if policy.vouches_for(twin.id, (twin.account, *(root.account for root in twin.roots))):
        return await store.store(record, returning=True)
    is_reserved = policy.reserves(twin.id)
    if is_waiting := is_reserved and await store.record(twin.id) is None:
        text = "an account asks for a twin id that has no record: if that is its owner, list it as --admit ID=ACCOUNT"
        event(_LOG, logging.WARNING, text, twin=twin.id, account=encode_account(twin.account))
    invited = await by_ticket(None)  # first, so that a stranger does not learn which ids are listed
    if is_waiting:
        raise NotAMember(
            f"this registry has no record of twin {twin.id}, and its operator decides who gets that id: ask for "
            f"--admit {twin.id}={encode_account(twin.account)}, or for --id-recovery all"
        )
    first = await store.store(record, returning=not is_reserved)
    if invited:
        await by_ticket(twin.id)
    return first

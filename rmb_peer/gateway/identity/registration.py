"""Registration of the gateway's relays and encryption key in its registry record (spec rmb 7.3, spec tfchain 7).

Where writes cost a fee (tfchain), the gateway never rewrites an unchanged record. With `--substrate` it never creates a
twin. It then removes relays from a multi-relay record only on request, or if it uses none of them, because other
programs with the same key may use them. The caller retries if the registry is unavailable.
"""

import logging
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, replace

from rmb_peer.protocol.errors import OtherError
from rmb_peer.protocol.identity import Identity
from rmb_peer.protocol.ss58 import encode_account
from rmb_peer.protocol.twin import Twin
from rmb_peer.registry.base import Registry
from rmb_peer.runtime.logs import event, get_logger

_LOG = get_logger("gateway")


class NoTwin(OtherError):
    """The registry has no twin with this key, and the gateway may not create one."""


@dataclass(frozen=True, slots=True)
class DesiredRecord:
    """The desired contents of the gateway's registry record, and the policy for writing it.

    Attributes:
        relays: relay names in the form that the registry accepts.
        no_update: never write the record.
        costs_a_fee: whether a write costs a fee.
        overwrite_relays: whether relays may be removed from a multi-relay record where writes cost a fee.
        current_relays: if given, it returns the relay names for each write, in place of `relays`.
        creates_twin: whether a missing twin is created even where that costs a fee.
    """

    relays: frozenset[str]
    no_update: bool = False
    costs_a_fee: bool = False
    overwrite_relays: bool = False
    current_relays: Callable[[], Awaitable[frozenset[str]]] | None = None
    creates_twin: bool = False

    def without_fee(self) -> "DesiredRecord":
        """Return a copy that forbids writing the registry record (`no_update`) if a write would cost a fee."""
        return replace(self, no_update=self.no_update or self.costs_a_fee)


@dataclass(frozen=True, slots=True)
class Decision:
    """The planned update of an existing registry record.

    Attributes:
        relays: the relays that the record should list.
        write: whether the record must be written.
        kept: whether the record retains relays that this gateway is not configured with.
    """

    relays: frozenset[str]
    write: bool
    kept: bool


def decide(record: Twin, wish: DesiredRecord, public_key: bytes) -> Decision:
    """Decide whether the gateway's registry record must be rewritten, and which relays it should list.

    `record` is compared with the relays in `wish`, in any order, and with the gateway's encryption key `public_key`.
    """
    kept = bool(record.relays & wish.relays) and bool(record.relays - wish.relays) and not wish.overwrite_relays
    relays = record.relays if kept else wish.relays
    return Decision(relays, (relays, public_key) != (record.relays, record.public_key), kept)


async def settle_own_record(
    registry: Registry,
    identity: Identity,
    wish: DesiredRecord,
    *,
    before_write: Callable[[Twin], None] = lambda record: None,
) -> Twin:
    """Return the gateway's registry record, creating or updating it if necessary and allowed.

    `before_write` is given the present record before a write that costs a fee.

    Raises:
        RegistryUnavailable: the registry does not respond.
        RegistryRefused: the registry rejects the write.
        NoTwin: there is no record, and the gateway may not create one.
    """
    if not (wish.no_update or wish.costs_a_fee):
        relays = wish.relays if wish.current_relays is None else await wish.current_relays()
        return await registry.put(identity.signer, relays, identity.public_key)
    record = await registry.get_by_account(identity.account)
    if record is None:
        if wish.creates_twin and not wish.no_update:
            return await registry.put(identity.signer, wish.relays, identity.public_key)
        account = encode_account(identity.account)
        hint = (
            f"make one for {account} with `rmb-peer twin create --substrate URL`"
            if wish.costs_a_fee
            else f"register {account} first, or run without --no-update"
        )
        raise NoTwin(f"no twin found on this network with given key: if you have one, check --key-type; else {hint}")
    if wish.no_update:
        return record
    decision = decide(record, wish, identity.public_key)
    if decision.kept:
        event(
            _LOG,
            logging.WARNING,
            "keeping unconfigured relays in our registry record; use --overwrite-relays to remove them",
            twin=record.id,
            recorded=sorted(record.relays),
            ours=sorted(wish.relays),
        )
    if not decision.write:
        return record
    before_write(record)
    return await registry.put(identity.signer, decision.relays, identity.public_key)

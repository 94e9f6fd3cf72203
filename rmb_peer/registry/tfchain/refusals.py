"""Mapping of chain errors to registry errors with actionable messages (spec tfchain 3, "Errors"). No I/O."""

from rmb_peer.registry.errors import RegistryRefused, RegistryUnavailable
from rmb_peer.registry.tfchain.errors import (
    ChainUnavailable,
    NodeRefused,
    NotEnoughBalance,
    NoTwinToUpdate,
    RelayTextRefused,
    TermsNotAccepted,
    TransactionRefused,
    TwinExists,
    TwinOfAnotherAccount,
)

UNITS_PER_TFT = 10_000_000
FEE_UNITS_MAX = 12_700
"""The balance that an account needs for one transaction, in the chain's smallest units.

It covers the largest measured fee (12 158) plus the minimum balance of an account (500); see spec tfchain 1, 6.
"""

INVALID_TRANSACTION = 1010
LATER = (1012, 1013, 1014)
"""Error codes with which a node rejects a transaction for now, so that a later retry can succeed.

1012 means that the transaction is temporarily banned. 1013 means that it is already pending. 1014 means that another
transaction with the same nonce and fee is pending.
"""

POOL_FULL = 1016
"""The error code with which a chain node drops a transaction because it has too many pending ones with higher fees."""

_OUTDATED = ("stale", "outdated")


def refused_by_pool(error: NodeRefused, free_units: int) -> RegistryRefused | RegistryUnavailable:
    """Return the registry error for a transaction that a tfchain node refused to add to its pending transactions.

    Args:
        error: the node's error; its wording varies between nodes (spec tfchain 3).
        free_units: the account's spendable balance, in the chain's smallest units.
    """
    words = error.text.lower()
    if error.code == INVALID_TRANSACTION and ("pay" in words or free_units < FEE_UNITS_MAX):
        return NotEnoughBalance(
            f"the account has {free_units / UNITS_PER_TFT:.7f} TFT, too little for the fee of about "
            f"{FEE_UNITS_MAX / UNITS_PER_TFT:.4f}: send it some TFT ({error})"
        )
    if error.code in LATER or (error.code == INVALID_TRANSACTION and any(word in words for word in _OUTDATED)):
        return ChainUnavailable(f"another transaction of this account is pending: try again in a minute ({error})")
    if error.code == POOL_FULL:
        return ChainUnavailable(f"the node has too many transactions at the moment: try again in a minute ({error})")
    return TransactionRefused(f"the node refused the transaction: {error}")


def refused_in_block(name: str, relay: str | None) -> RegistryRefused:
    """Return the registry error for a tfchain transaction that was included in a block but failed.

    The transaction's fee has been paid.

    Args:
        name: the chain's name for the error, such as `TwinNotExists`.
        relay: the list of relay names that the transaction tried to store, for the error message.
    """
    match name:
        case "UserDidNotSignTermsAndConditions":
            return TermsNotAccepted(
                "this account has not accepted the network's terms and conditions: read them, then give the link to "
                "them and their hash with `rmb-peer twin create --accept-terms LINK HASH`"
            )
        case "TwinWithPubkeyExists":
            return TwinExists("this account has a twin already: change it with `rmb-peer twin update`")
        case "TwinNotExists":
            return NoTwinToUpdate("this account has no twin: make one with `rmb-peer twin create`")
        case "UnauthorizedToUpdateTwin":
            return TwinOfAnotherAccount("the twin belongs to another account: check the mnemonic and --key-type")
        case "InvalidRelayAddress":
            return RelayTextRefused(
                f"the chain refuses the relays {relay!r}: names of letters, digits, - and dots, without port, not "
                "beginning with a label of one letter"
            )
        case _:
            return TransactionRefused(f"the chain refused the transaction: {name}")

"""Errors of the tfchain backend: no usable node (retryable), or a write that the chain rejected (permanent).

Each message explains what to do.
"""

from collections.abc import Sequence

from rmb_peer.registry.errors import RegistryRefused, RegistryUnavailable
from rmb_peer.registry.tfchain.urls import shown_url


class NodeFailed(Exception):
    """One node is unusable for now: unreachable, too slow, disconnected, or sending invalid responses."""


class NodeOfWrongChain(NodeFailed):
    """The node serves the wrong blockchain.

    Either its chain has no twins in the known format, or it is not the chain that the previous nodes served.
    """


class NodeDeclined(NodeFailed):
    """A node returned an error that is no verdict on a transaction, which may therefore go to the next node."""


class NodeRefused(Exception):
    """A node returned a JSON-RPC error.

    Attributes:
        code: the error code; 0 if there was none.
        text: the node's error message.
    """

    def __init__(self, code: int, text: str) -> None:
        super().__init__(f"{text} (code {code})")
        self.code = code
        self.text = text


class ChainUnavailable(RegistryUnavailable):
    """None of the configured chain nodes is usable."""


class WrongChain(ChainUnavailable):
    """All nodes respond, but none serves tfchain. Retrying does not help; the URLs must be changed."""


class OutcomeUnknown(ChainUnavailable):
    """A transaction was sent, but its result could not be read."""


class NoAccount(RegistryRefused):
    """The account does not exist on the chain, because it has never received funds."""


class NotEnoughBalance(RegistryRefused):
    """The account's balance does not cover the transaction fee."""


class TermsNotAccepted(RegistryRefused):
    """The chain creates no twin for the account, because it has not accepted any terms and conditions."""


class RelayTextRefused(RegistryRefused):
    """The chain does not accept this value for a twin's relay field."""


class TwinOfAnotherAccount(RegistryRefused):
    """The twin belongs to a different account than the signer's."""


class NoTwinToUpdate(RegistryRefused):
    """An update failed because the account has no twin."""


class TwinExists(RegistryRefused):
    """Creating a twin failed because the account already has one."""


class TransactionRefused(RegistryRefused):
    """The chain rejected a transaction, and no more specific error class applies.

    The message quotes the chain's error.
    """


def unavailable(failures: Sequence[tuple[str, NodeFailed]]) -> ChainUnavailable:
    """Combine the failures of all nodes into one error.

    Args:
        failures: URL and last failure of each node that was tried.
    """
    reasons = "; ".join(f"{shown_url(url)}: {failure}" for url, failure in failures)
    if failures and all(isinstance(failure, NodeOfWrongChain) for _, failure in failures):
        return WrongChain(f"this is not tfchain ({reasons}): check --substrate")
    return ChainUnavailable(
        f"no node of the chain can be used ({reasons}): check the network and --substrate, or name further nodes"
    )

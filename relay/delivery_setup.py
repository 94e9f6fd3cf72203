"""What the startup of the delivery hands to the later steps."""

from collections.abc import Callable
from typing import NamedTuple

from relay.delivery.delivery import MailboxDelivery
from relay.delivery.sender_epochs import SenderEpochs
from relay.delivery.sessions import Sessions
from relay.limits.senders import Senders, Via
from relay.mailboxes.base import Mailboxes
from relay.mailboxes.cluster_janitor import ClusterJanitor
from relay.mailboxes.janitor import Janitor
from rmb_peer.registry.lookup import RefreshingLookup


class Delivering(NamedTuple):
    """The components that take an envelope to a session or a mailbox of this relay."""

    routes: RefreshingLookup
    sessions: Sessions
    epochs: SenderEpochs
    senders: Senders
    payers: Callable[[bytes], str]
    delivery: MailboxDelivery
    mailboxes: Mailboxes
    janitor: Janitor | ClusterJanitor


def no_payers(data: bytes, via: Via | None = None) -> str:
    """Return an empty string: the envelope counts against no sender's storage quota. Used when quotas are disabled."""
    return ""

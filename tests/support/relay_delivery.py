"""Builds the delivery of a relay that has no quotas and no network."""

from relay.delivery.delivery import MailboxDelivery
from relay.delivery.presence import ALONE
from relay.delivery_setup import no_payers


def plain_delivery(mailboxes, sessions, metrics, *, presence=ALONE, **settings):
    return MailboxDelivery(
        mailboxes,
        sessions,
        metrics,
        presence=presence,
        payers=no_payers,
        partner_of=None,
        stalled=lambda: 0,
        **settings,
    )

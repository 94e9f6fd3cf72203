"""What follows when a partner states other keys than before (spec directory 6). No I/O.

The relays of a replaced key lose their rights at once. Guests keep theirs until the extract has been read again, so
that no message of a genuine site fails. Only the partner's relays can carry messages for the others, and reject them.
"""

from typing import NamedTuple

from relay.network.partners.extract import Extract
from relay.network.partners.imports import import_relays
from rmb_peer.protocol.directory.facts import Fact
from rmb_peer.protocol.directory.partner_facts import VOID, Guest, Partner, PartnerKeys
from rmb_peer.protocol.directory.partners import Partners
from rmb_peer.protocol.directory.state import Directory


class KeyChange(NamedTuple):
    """The facts to write, in this order.

    Attributes:
        voided: any number of facts that only lose their versions.
        switch: the relays and the keys. They fit on one page, and belong together.
        usable, problems: as in `Import`.
    """

    voided: list[Fact]
    switch: list[Fact]
    usable: set[bytes]
    problems: list[str]


def key_change(directory: Directory, partner: Partner, extract: Extract) -> KeyChange:
    """Return the facts after which a partner has the keys and the relays of an extract."""
    assert extract.keys is not None
    partners = directory.partners
    voided = list[Fact]()
    switch = list[Fact]()
    before = partners.keys_of(partner.key)
    held = partners.relays.get(partner.key, {})
    known = dict(held)
    if extract.keys.signing != before.signing:
        known = {key: one._replace(stated=VOID, is_retired=True) for key, one in held.items()}
        voided += [one._replace(stated=VOID) for one in partners.guest_facts(partner.key) if one.stated != VOID]
    relays = import_relays(directory, partner, extract, recheck=known)
    for key, relay in known.items():
        if relay != held[key] and key not in relays.usable:
            (voided if held[key].is_retired else switch).append(relay)
    switch = [*relays.additions, *relays.withdrawals, *switch]  # a reader of single entries always has a relay
    switch += [PartnerKeys(*extract.keys, extract.proof)] * (extract.keys != before)
    return KeyChange(voided, switch, relays.usable, relays.problems)


def unconfirmed(partners: Partners, key: bytes, *, is_delayed: bool) -> list[Guest]:
    """Return the withdrawals of the guests that are still void after the whole extract was read.

    If a limit has delayed a part of it, they are only suspended, so that durable messages wait.
    """
    void = [one for one in partners.guest_facts(key) if one.stated == VOID and (one.is_shared or one.is_suspended)]
    return [new for one in void if (new := one._replace(is_shared=False, is_suspended=is_delayed)) != one]

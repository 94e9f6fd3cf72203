"""What a site learns when it looks up a partner's site."""

from typing import Any, NamedTuple

from relay.network.partners.guest_records import GuestRecords
from relay.registry.rates import Caller
from relay.registry.responses import Rejected
from rmb_peer.protocol.directory.partner_facts import guest_place
from rmb_peer.protocol.directory.state import Directory


class Guests(NamedTuple):
    """The guests in a relay's directory, and their records."""

    directory: Directory
    records: GuestRecords

    async def response(self, twin_id: int, caller: Caller | None) -> dict[str, Any] | None:
        """Return the body for `GET /network/sites/{id}`; `None` unless an own site asks for a guest.

        Raises:
            Rejected: the two sites may not exchange messages.
            RegistryUnavailable: this relay lacks the guest's current record.
        """
        if (entry := self.directory.get(guest_place(twin_id))) is None or caller is None or caller.twin_id is None:
            return None
        if reason := self.directory.partners.why_not(caller.twin_id, twin_id):
            raise Rejected(404, reason, absent=True)
        record = await self.records.signed(twin_id)
        return {"entries": [entry.to_json()], "twin": record and record.to_json(), "named": False}

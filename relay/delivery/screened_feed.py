"""The feed of a session in a named network, which withholds a guest's envelopes unless they may reach the session."""

from collections.abc import Awaitable, Callable
from contextlib import suppress

from relay.delivery.feed import Feed
from relay.delivery.sender_epochs import SenderEpochs
from relay.directory.border import Border
from relay.mailboxes.base import EntryId, MailboxFailed, Page, StoredEnvelope
from relay.routing_rules import Refusal
from rmb_peer.protocol.errors import InvalidPayloadData
from rmb_peer.protocol.large_envelope import for_routing
from rmb_peer.protocol.pb.envelope_pb2 import Envelope


class ScreenedFeed(Feed):
    """A `Feed` that deletes what its session may not get, and tells the senders. Every stored envelope passes here."""

    def __init__(
        self,
        read: Callable[[EntryId], Awaitable[Page]],
        epochs: SenderEpochs,
        border: Border,
        *,
        knows_partners: bool,
        remove: Callable[[list[EntryId]], Awaitable[list[EntryId]]],
        tell: Callable[[Envelope, str], None],
    ) -> None:
        """`remove` deletes entries and returns those that existed; `tell` sends an error to a requester."""
        super().__init__(read, epochs=epochs)
        self.knows_partners = knows_partners
        self._border = border
        self._remove = remove
        self._tell = tell

    def withholds(self, data: bytes) -> bool:
        """Return whether the session may not get an envelope."""
        return bool(self._border.guests) and self._refuse(data) is not None

    async def take(self) -> list[StoredEnvelope]:
        while True:
            entries = await super().take()
            if not self._border.guests:
                return entries
            if barred := {entry.id: found for entry in entries if (found := self._refuse(entry.data))}:
                await self._drop(barred)
            if kept := [entry for entry in entries if entry.id not in barred]:
                return kept

    def _refuse(self, data: bytes) -> tuple[Envelope, Refusal] | None:
        try:
            envelope = for_routing(data)
        except InvalidPayloadData:
            return None
        if envelope.source.twin not in self._border.guests:
            return None
        refusal = self._border.refuse_inbound(envelope, self.knows_partners)
        return None if refusal is None else (envelope, refusal)

    async def _drop(self, barred: dict[EntryId, tuple[Envelope, Refusal]]) -> None:
        with suppress(MailboxFailed):  # they stay in the mailbox, for the next session to drop
            for entry_id in await self._remove(list(barred)):
                envelope, refusal = barred[entry_id]
                self._border.count(envelope.source.twin, refusal.reason)
                self._tell(envelope, refusal.text)
            self.forget(barred)

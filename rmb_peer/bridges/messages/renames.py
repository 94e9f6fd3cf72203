"""Recognises a renamed source stream. A rename goes through a NATS mirror, which keeps sequences and timestamps."""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass, replace

from rmb_peer.bridges.configuration.subscription import Subscription
from rmb_peer.bridges.core.progress import Progress
from rmb_peer.bridges.core.requests import MessagesRequest, Reply
from rmb_peer.bridges.messages.stream_copy import StreamCopy
from rmb_peer.bridges.messages.stream_record import saved_streams
from rmb_peer.bridges.state.positions import Positions


@dataclass(frozen=True)
class Renames:
    """Compares a subscription's new stream with those that its publisher no longer offers."""

    subscription: Subscription
    positions: Positions
    is_offered: Callable[[str], bool]
    ask_author: Callable[[bytes], Awaitable[bytes]]

    async def former_name(self, first_request: MessagesRequest) -> str | None:
        """Return the withdrawn stream whose position matches a message of the new one, by sequence and timestamp."""
        # Copies are signed with their stream's name, so a mirror could not serve the earlier ones under the new name.
        if self.subscription.readers != frozenset():
            return None
        for name, progress in await self._withdrawn():
            at = progress.position
            request = replace(first_request, start_sequence=at.sequence + 1, start_time_ns=0, wait_s=0, bytes_max=1)
            found = Reply.from_bytes(await self.ask_author(request.to_bytes()))
            if found.moved and at.time_ns and (found.through, found.through_time_ns) == (at.sequence, at.time_ns):
                return name
        return None

    async def list_missed(self, copy: StreamCopy, expired_through: int) -> None:
        """List a possible gap if a new stream has dropped the message that could prove a rename, and later ones."""
        for name, progress in (await self._withdrawn())[:1]:
            if (after := progress.reached.sequence) < expired_through:
                copy.list_missed(after + 1, expired_through - after, f"(if this stream was named {name}) expired")

    async def report_repeats(self, copy: StreamCopy, first_ns: int) -> None:
        """Report if a new stream begins before the position in a withdrawn one."""
        for name, progress in await self._withdrawn():
            if first_ns <= progress.reached.time_ns:
                copy.note_rename(name)

    async def _withdrawn(self) -> list[tuple[str, Progress]]:
        """Return the saved progress in the streams that are no longer offered, the latest first."""
        saved = await saved_streams(self.positions, self.subscription)
        withdrawn = [(name, progress) for name, progress in saved.items() if not self.is_offered(name)]
        return sorted(withdrawn, key=lambda entry: -entry[1].position.time_ns)

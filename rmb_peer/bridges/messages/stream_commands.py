"""The operator commands `bridge rewind` and `bridge skip`. Both raise `BadRequest` on failure."""

from rmb_peer.bridges.core.start import Start
from rmb_peer.bridges.messages.subscriber import Follower
from rmb_peer.bridges.nats.connection import JetStreamRefused, NatsUnavailable
from rmb_peer.bridges.nats.cursor import StreamGone
from rmb_peer.protocol.errors import BadRequest


async def rewind(follower: Follower, stream: str, start: Start) -> None:
    """Pause a stream's replication and restart it from `start`."""
    async with follower.paused(stream) as copy:
        try:
            await copy.load()
            await copy.rewind(start)
        except (NatsUnavailable, StreamGone, JetStreamRefused) as error:
            raise BadRequest(f"cannot rewind while the target is unavailable: {error}") from None


async def skip(follower: Follower, stream: str, sequence: int | None) -> int | None:
    """Skip the message that blocks a stream's replication, and return its sequence.

    If `sequence` is given, it must match the blocking message.

    Replication can also be blocked because the target stream has lost messages. In that case, continue without the lost
    messages and return `None`.
    """
    async with follower.paused(stream) as copy:
        if copy.blocked is not None:
            record, reason = copy.blocked
            if sequence not in (None, record.sequence):
                raise BadRequest(f"message {record.sequence} blocks stream {stream}, not message {sequence}")
            sequence = record.sequence
            copy.skip(record, f"skipped by the operator: {reason}")
            copy.progress.note_rejected(record)
        elif copy.progress.lost and sequence is None:
            copy.progress.lost = ""
        else:
            raise BadRequest(f"no message blocks stream {stream}: use `bridge rewind --to` to move the position")
        await copy.save()
        return sequence

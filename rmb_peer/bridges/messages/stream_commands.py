"""The operator commands `bridge rewind`, `skip` and, for keys, `confirm`. All raise `BadRequest` on failure."""

from rmb_peer.bridges.core.start import Start
from rmb_peer.bridges.messages.subscriber import Follower
from rmb_peer.bridges.nats.connection import JetStreamRefused, NatsUnavailable
from rmb_peer.bridges.nats.pulls import StreamGone
from rmb_peer.bridges.nats.target import NotStored
from rmb_peer.protocol.errors import BadRequest, RmbError


async def rewind(follower: Follower, stream: str, start: Start) -> None:
    """Pause a stream's replication and restart it from `start`."""
    async with follower.paused(stream) as copy:
        try:
            await copy.load()
            await copy.rewind(start)
        except NotStored as error:
            raise BadRequest(f"cannot rewind: {error}") from None
        except (NatsUnavailable, StreamGone, JetStreamRefused) as error:
            raise BadRequest(f"cannot rewind while the target is unavailable: {error}") from None


async def confirm(follower: Follower, stream: str) -> tuple[int, int]:
    """Delete the kept keys that the source still lacks. Return how many keys were repaired, and how many stay kept."""
    async with follower.paused(stream) as copy:
        if (checks := follower.key_checks.get(stream)) is None or not checks.kept:
            return 0, 0
        try:
            await copy.load()
            if copy.progress.coverage.reread_through:
                raise BadRequest("the stream is being read again; wait until it has caught up")
            return await checks.delete_kept(copy.progress), checks.kept
        except (RmbError, TimeoutError, NotStored, NatsUnavailable, StreamGone, JetStreamRefused) as error:
            raise BadRequest(f"cannot compare {stream} with its source: {str(error) or 'no response'}") from None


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

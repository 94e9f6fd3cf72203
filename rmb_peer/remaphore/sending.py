"""Publishing of one remaphore message to NATS, with (`-r`) or without (`-s`) replies (spec remaphore 13)."""

import asyncio
import time
from dataclasses import dataclass

from rmb_peer.remaphore.core import durations, envelopes, wire
from rmb_peer.remaphore.core.envelopes import MessageDraft
from rmb_peer.remaphore.core.settings import Identity, Settings
from rmb_peer.remaphore.diagnostics import StderrWriter
from rmb_peer.remaphore.durable import DEFAULT_RETENTION_NS, DurableMessages, NoQuorum, despite_election
from rmb_peer.remaphore.links import Connection, Dialer, LinkError, Lost, Unanswered
from rmb_peer.remaphore.timeouts import RunDeadlines


@dataclass(frozen=True, slots=True)
class Outgoing:
    """An unsigned remaphore message to send, with the key pair that will sign it and the NATS subject to publish on.

    Attributes:
        retention_ns: how long NATS stores the message for receivers that start later; 0 for the default duration, and
            `None` if it is not stored (no `--durable`).
    """

    settings: Settings
    identity: Identity
    draft: MessageDraft
    subject: str
    retention_ns: int | None


class PendingPublish:
    """One remaphore message that is being published to NATS, possibly over several reconnects.

    The message is signed only once, after the first connection is established, so that every retry sends the same
    bytes.
    """

    def __init__(self, outgoing: Outgoing, notes: StderrWriter) -> None:
        self._outgoing = outgoing
        self._notes = notes
        self.encoded = b""
        self.published = False

    def sign(self) -> bytes:
        """Return the signed, encoded message.

        Only the first call signs it. Later calls return the same bytes, so that receivers can deduplicate retries.
        Raises `LinkError` if the message's timestamp has become too old to resend.
        """
        out = self._outgoing
        now_ns = time.time_ns()
        if not self.encoded:
            self.encoded = envelopes.sign(out.identity, out.draft, now_ns)
        elif not self._fresh(now_ns):
            raise LinkError("nats: connection closed; it is not known whether the message went out")
        return self.encoded

    def _fresh(self, now_ns: int) -> bool:
        return now_ns - wire.parse(self.encoded).time_ns <= self._outgoing.settings.allow_skew_ns

    async def publish(self, connection: Connection) -> None:
        """Publish the message to NATS and wait for the server's confirmation.

        With `--durable`, first store it on the server for receivers that start later.

        Raises:
            LinkError: the server rejected it.
            Lost: the outcome is unknown; it may be retried on another connection.
        """
        out = self._outgoing
        try:
            if (retention_ns := out.retention_ns) is None:
                encoded = self.sign()
            else:
                encoded = await despite_election(connection, lambda: self._store(connection, retention_ns))
            await connection.publish(out.subject, encoded)
            await connection.flush()
        except (Unanswered, NoQuorum) as error:
            raise self.unconfirmed(str(error)) from None
        self.published = True

    def unconfirmed(self, reason: str) -> Unanswered:
        """Return the error for a missing confirmation, which says whether the message may have gone out."""
        if self.encoded:
            return Unanswered(f"{reason}; the message may still arrive, so check the receivers before you repeat it")
        return Unanswered(f"{reason}; the message was not sent")

    async def _store(self, connection: Connection, retention_ns: int) -> bytes:
        out = self._outgoing
        kept = await DurableMessages.open(connection, out.settings, retention_ns, sends=True)
        if (apart_ns := abs(await kept.server_behind_ns())) > out.settings.allow_skew_ns:
            self._notes.say(
                f"this clock and the NATS server's are {durations.seconds(apart_ns):.0f}s apart, "
                "so receivers may reject the message: synchronize them"
            )
        encoded = self.sign()  # only now, because its timestamp must match the time of storage
        lasts_ns = await kept.keep(out.subject, wire.parse(encoded), encoded)
        if lasts_ns < (retention_ns or DEFAULT_RETENTION_NS):
            self._notes.say(f"the message is kept for {durations.show(lasts_ns)} only: its bucket is made for that")
        return encoded


async def send(outgoing: Outgoing, dialer: Dialer, timeout_ns: int, notes: StderrWriter) -> int:
    """Publish one message (`-s`), reconnecting as needed, and return exit code 0 once the server has it.

    Raises:
        LinkError: the message was rejected, or not confirmed in time.
    """
    sending = PendingPublish(outgoing, notes)
    try:
        async with asyncio.timeout_at(RunDeadlines(timeout_ns).publish_s):
            while not sending.published:
                connection = await dialer.dial()
                try:
                    await sending.publish(connection)
                except Lost:
                    continue
                finally:
                    await connection.close()
    except TimeoutError:
        raise sending.unconfirmed(timed_out(dialer)) from None
    return 0


def timed_out(dialer: Dialer) -> str:
    """Return the error text for a NATS operation that timed out, including the last connection failure, if any."""
    return dialer.with_failure("nats: timeout")

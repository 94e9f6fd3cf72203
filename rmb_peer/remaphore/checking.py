"""The `remaphore check` command: reports the configuration, connectivity, permissions and clock skew."""

import asyncio
import secrets
import time
from collections.abc import Iterable
from contextlib import suppress

import nats.errors
import nats.js.errors
from nats.js.api import StreamInfo

from rmb_peer.protocol import base58
from rmb_peer.remaphore import config_file
from rmb_peer.remaphore.core import durations, subjects
from rmb_peer.remaphore.core.envelopes import CannotSign, MessageDraft, Refused, check_draft, open_reply, sign
from rmb_peer.remaphore.core.settings import ANY_VERB, Settings
from rmb_peer.remaphore.core.text import to_bytes, to_text, without_controls
from rmb_peer.remaphore.durable import JETSTREAM_S, REPLICAS, ask_if_permitted, message_bytes_max
from rmb_peer.remaphore.intake import CLOCK_DESTINATION
from rmb_peer.remaphore.links import Connection, Denied, Dialer, LinkError, Lost
from rmb_peer.remaphore.timeouts import UNREACHABLE_S

ANSWER_S = 1.5
"""Seconds that `remaphore check` waits for peers to reply with their current time."""
NEARLY_FULL = 0.95
"""The used share of a bucket above which the check warns."""

CLOCK_DOUBT = 0.5
"""Fraction of the permitted clock skew (`allow_skew`) above which a peer's clock offset causes a warning."""
_UUID_BYTES = 12


class Report:
    """The output of `remaphore check`: lines on stdout that start with `ok`, `warn` or `FAIL`."""

    def __init__(self) -> None:
        self.failed = False

    def ok(self, text: str) -> None:
        """Print an `ok` line for a passed check."""
        self._line("ok  ", text)

    def warn(self, text: str) -> None:
        """Print a `warn` line for a probable mistake."""
        self._line("warn", text)

    def fail(self, text: str) -> None:
        """Print a `FAIL` line and mark the report as failed."""
        self.failed = True
        self._line("FAIL", text)

    def _line(self, kind: str, text: str) -> None:
        print(kind, to_text(without_controls(to_bytes(text))).encode("utf-8", "replace").decode(), flush=True)


async def check(path: str, settings: Settings, doubts: Iterable[str], pattern: bytes, timeout_ns: int) -> int:
    """Check the configuration, the NATS connection and the peers' clocks (`remaphore check`), and print the results.

    Args:
        path: the configuration file.
        settings: the file's parsed content.
        doubts: the warnings from parsing the file.
        pattern: selects by name the peers whose clocks are queried with an ordinary `ping` message. That message may
            start a receiver's program. If empty, a special query is sent instead, which starts no program. Only
            receivers of this Python implementation answer that query.
        timeout_ns: the timeout given with `-t`.

    Returns:
        the exit code: 0 if all checks pass, else 3.
    """
    report = Report()
    _describe(report, path, settings, doubts)
    dialer = Dialer(subjects.server_urls(settings.servers), settings.credentials)
    try:
        async with asyncio.timeout(durations.seconds(timeout_ns) if timeout_ns > 0 else UNREACHABLE_S):
            connection = await dialer.dial()
    except TimeoutError:
        report.fail(dialer.with_failure("no server was reached in time"))
        return 3
    try:
        report.ok(f"connected to {connection.url}, messages up to {connection.max_payload} bytes")
        await _permissions(report, connection, settings)
        await _jetstream(report, connection, settings)
        await _clocks(report, connection, settings, pattern)
    except Lost as error:
        report.fail(f"the connection was lost: {error}")
    finally:
        await connection.close()
    return 3 if report.failed else 0


def _describe(report: Report, path: str, settings: Settings, doubts: Iterable[str]) -> None:
    report.ok(f"configuration {path}: this node is {to_text(settings.destination)}")
    for doubt in doubts:
        report.warn(doubt)
    for warning in config_file.exposure(settings.credentials) if settings.credentials else ():
        report.warn(warning)
    for identity in settings.identities:
        verbs = ", ".join(map(to_text, identity.verbs)) or "nothing"
        default = " (default)" if identity.public == settings.default_identity else ""
        report.ok(f"identity {base58.encode(identity.public)}{default} may send: {verbs}")
    for peer in settings.peers:
        verbs = ", ".join(map(to_text, peer.verbs)) or "nothing"
        report.ok(f"peer {to_text(peer.destination)} may send: {verbs}")
    if not settings.peers:
        report.warn("no peers: nothing will ever be received")
    _own_name(report, settings)


def _own_name(report: Report, settings: Settings) -> None:
    own_keys = {identity.public for identity in settings.identities}
    names = [peer.destination for peer in settings.peers if peer.public in own_keys]
    if names and settings.destination not in names:
        name = to_text(names[0])
        report.warn(f"[ Peers ] calls this node {name}, but -D {name} does not reach it: set `destination: {name}`")
    elif not names and settings.destination == b"all":
        report.warn("this node still has the example's name, so -D cannot select it: set `destination:` to its name")


async def _permissions(report: Report, connection: Connection, settings: Settings) -> None:
    messages = subjects.subject(settings.subject, "")
    answers = f"{settings.subject}.{secrets.token_hex(32)}"  # shaped like a reply subject; unused
    for what, subject, call in (
        ("receive messages", messages, connection.subscribe(messages, lambda _: None)),
        ("receive answers", answers, connection.subscribe(answers, lambda _: None)),
        ("publish answers", answers, connection.publish(answers, b"")),
    ):
        try:
            await call
            await connection.flush()
            report.ok(f"may {what}")
        except Denied as error:
            report.fail(f"may not {what} (subject {subject}): {error}")
        except LinkError as error:
            report.fail(f"cannot {what} (subject {subject}): {error}")


async def _jetstream(report: Report, connection: Connection, settings: Settings) -> None:
    try:
        info = await ask_if_permitted(connection, connection.client.jetstream(timeout=JETSTREAM_S).account_info())
    except (LinkError, nats.errors.Error):
        report.warn("no JetStream: --durable, wait and lock are not available")
        return
    keeps = await _bucket(report, connection, subjects.bucket(settings.subject, subjects.KEPT), "--durable and wait")
    if (info.api.level or 0) < 1:
        report.warn("JetStream, but older than NATS 2.11: lock is not available")
    elif await _bucket(report, connection, subjects.bucket(settings.subject, subjects.LOCKS), "lock") and keeps:
        report.ok("JetStream: --durable, wait and lock are available")


async def _bucket(report: Report, connection: Connection, name: str, users: str) -> bool:
    """Report the problems of a bucket without creating it, and return whether it is usable."""
    what = f"the bucket {name}, for {users},"
    try:
        info = await ask_if_permitted(connection, _stream_info(connection, f"KV_{name}"))
    except Denied as error:
        report.warn(f"{what} may not be opened: {error}")
        return False
    except LinkError as error:
        report.fail(f"{what} cannot be opened ({error}): start the NATS servers that store it")
        return False
    if info is not None and 0 < NEARLY_FULL * message_bytes_max(info.config) < info.state.bytes:
        report.warn(f"{what} is full or nearly full: run `nats stream edit KV_{name} --max-bytes SIZE`")
    if info is None or info.cluster is None or not info.cluster.name:
        return True
    if not info.cluster.leader:
        report.fail(f"{what} has no leader: start the NATS servers that store it")
        return False
    if (info.config.num_replicas or 1) < REPLICAS:
        report.warn(
            f"{what} fails if the server {info.cluster.leader} stops: "
            f"while {REPLICAS} servers are up, run `nats stream edit KV_{name} --replicas {REPLICAS}`"
        )
    for replica in info.cluster.replicas or ():
        if replica.offline or not replica.current:
            report.warn(f"{what} has a replica on {replica.name}, which is offline or behind: check that server")
    return True


async def _stream_info(connection: Connection, name: str) -> StreamInfo | None:
    try:
        return await connection.client.jetstream(timeout=JETSTREAM_S).stream_info(name)
    except nats.js.errors.NotFoundError:
        return None


async def _clocks(report: Report, connection: Connection, settings: Settings, pattern: bytes) -> None:
    verbs = [verb for identity in settings.identities for verb in identity.verbs if verb != ANY_VERB]
    verb = b"ping" if pattern else next(iter(verbs), b"ping")
    draft = MessageDraft(pattern or CLOCK_DESTINATION, verb, b"", True, secrets.token_bytes(_UUID_BYTES))
    try:
        identity = check_draft(settings, draft)
    except CannotSign as error:
        report.warn(f"clocks not compared: {error}")
        return
    sent_ns = time.time_ns()
    encoded = sign(identity, draft, sent_ns)
    offsets: dict[bytes, int] = {}
    complete = asyncio.Event()

    def arrived(reply: bytes) -> None:
        received_ns = time.time_ns()
        with suppress(Refused):
            message = open_reply(settings, reply, received_ns)
            offsets.setdefault(message.sender, message.time_ns - (sent_ns + received_ns) // 2)
            if len(offsets) >= len({peer.public for peer in settings.peers}):
                complete.set()

    try:
        await connection.subscribe(subjects.reply_subject(settings.subject, encoded), arrived)
        await connection.publish(subjects.subject(settings.subject, ""), encoded)
        await connection.flush()
    except LinkError as error:
        report.fail(f"may not publish messages: {error}")
        return
    report.ok("may publish messages")
    with suppress(TimeoutError):
        async with asyncio.timeout(ANSWER_S):
            await connection.or_lost(complete.wait())
    if not offsets:
        report.warn(
            "clocks not compared: no peer answered. None is receiving, or its clock is off by more than allow_skew"
        )
    for public, offset_ns in offsets.items():
        peer = settings.peer(public)
        assert peer is not None  # open_reply looked it up
        text = f"clock of {to_text(peer.destination)}: {durations.show(offset_ns)} against ours"
        if abs(offset_ns) > settings.allow_skew_ns * CLOCK_DOUBT:
            report.warn(f"{text}; allow_skew is {durations.show(settings.allow_skew_ns)}")
        else:
            report.ok(text)

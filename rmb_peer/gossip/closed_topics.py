"""Access control for closed topics, which the operator restricts with a member list or a ticket."""

import hmac
from collections.abc import Container, Iterable, Mapping
from pathlib import Path
from typing import TYPE_CHECKING

from rmb_peer.gossip.core.messages import Disconnect, Message, PeerId, TopicId
from rmb_peer.gossip.core.publication import topic_id
from rmb_peer.gossip.core.tickets import HINT_BYTES, PREFIX, Ticket, TopicKeys
from rmb_peer.protocol.errors import BadRequest
from rmb_peer.protocol.live_sets import TwinSet
from rmb_peer.protocol.pasted import CHARS_MAX, words_of
from rmb_peer.runtime.files.text_file import NotText, TooLarge, read_text_file

if TYPE_CHECKING:
    from rmb_peer.gossip.partner_topics import TopicBorder

FILE_BYTES_MAX = 1024 * 1024
"""Maximum size of the file that holds the tickets (shared secrets) of closed topics.

It is enough for the maximum number of topics of a gateway.
"""

Members = frozenset[PeerId] | TwinSet


class ClosedTopics:
    """The access rules of restricted (closed) topics: a snapshot of the configured member lists and tickets (shared
    secrets).

    Any twin may join a topic that has neither, except a partner's site.
    """

    def __init__(self, tickets: Iterable[Ticket] = (), members: Mapping[str, Members] | None = None) -> None:
        """Store the tickets (shared secrets) and member lists that restrict access to topics.

        `members` maps a topic name to the twins allowed in it. Of several tickets for one topic name, the last is used.
        """
        self._tickets = {ticket.name: ticket for ticket in tickets}
        self._keys = {name: TopicKeys(ticket) for name, ticket in self._tickets.items()}
        self._by_hint = {keys.topic[:HINT_BYTES]: keys for keys in self._keys.values()}
        self._members = {self.id_of(name): twins for name, twins in (members or {}).items()}
        self._border: TopicBorder | None = None
        self._guests: Container[PeerId] = ()

    def guard_by(self, border: "TopicBorder") -> None:
        """Let `border` decide on the sites of partners (guests)."""
        self._border = border
        self._guests = border.guests

    def why_not_guest(self, topic: TopicId, twin: PeerId) -> str | None:
        """Return why a twin may not take part in a topic, if it is a guest that may not."""
        if self._border is None or twin not in self._guests:
            return None
        return self._border.why_not(self._members.get(topic), twin)

    def visible_to(self, peer: PeerId, message: Message) -> Message | None:
        """Return as much of a message as a peer may get; less than all only for a guest."""
        if self._border is None or peer not in self._guests:
            return message
        body = self._border.visible_part(peer, message.body)
        return None if body is None else message if body is message.body else Message(message.topic, body)

    def with_members(self, members: Mapping[str, Members]) -> "ClosedTopics":
        """Return a copy with the same tickets and other member lists."""
        return ClosedTopics(self._tickets.values(), members)

    @property
    def ticket_ids(self) -> list[TopicId]:
        """The sorted ids of the topics that require a ticket. They reveal no secret."""
        return sorted(keys.topic for keys in self._keys.values())

    def id_of(self, name: str) -> TopicId:
        """Return the id that gossip uses for the topic `name`.

        If the topic requires a ticket, the id is derived from the ticket, so it differs from that of an open topic with
        the same name.
        """
        return self._keys[name].topic if name in self._keys else topic_id(name)

    def keys_of(self, name: str) -> TopicKeys | None:
        """Return the keys derived from a topic's ticket, or None if it has no ticket."""
        return self._keys.get(name)

    def peers_of(self, name: str) -> tuple[PeerId, ...]:
        """Return the peers that the ticket of topic `name` lists for joining; empty if there is no ticket."""
        return self._tickets[name].peers if name in self._tickets else ()

    def members_of(self, topic: TopicId) -> Members | None:
        """Return a topic's member list, or None if it has none."""
        return self._members.get(topic)

    def closed_by(self, name: str) -> list[str]:
        """Return how access to a topic is restricted, for the status report.

        The result contains "ticket" if a shared secret is required, and "list" if the topic has a member list.
        """
        return ["ticket"] * (name in self._keys) + ["list"] * (self.id_of(name) in self._members)

    def is_closed(self, topic: TopicId) -> bool:
        """Return whether a topic has a member list or a ticket."""
        return topic in self._members or topic[:HINT_BYTES] in self._by_hint

    def lists(self, topic: TopicId, twin: PeerId) -> bool:
        """Return whether a twin is on a topic's member list, or the topic has no such list and it is no guest."""
        if twin in self._guests:
            return self.why_not_guest(topic, twin) is None
        members = self._members.get(topic)
        return members is None or twin in members

    def outgoing(self, me: PeerId, peer: PeerId, message: Message) -> Message:
        """Return the message as it is to be sent from `me` to `peer`.

        In a topic with a ticket, the topic id is replaced by an alias that proves to the peer that we hold the ticket.
        """
        keys = self._by_hint.get(message.topic[:HINT_BYTES])
        if keys is None or keys.topic != message.topic:
            return message
        return Message(keys.alias(me, peer), message.body)

    def incoming(self, me: PeerId, peer: PeerId, message: Message) -> Message:
        """Return a message received from `peer`, with the real topic id restored if the topic requires a ticket.

        For such topics, a peer sends an alias in place of the id. The alias proves that the peer holds the ticket (a
        shared secret). A message with an invalid alias is returned unchanged, so it refers to a topic that we have not
        joined.
        """
        keys = self._by_hint.get(message.topic[:HINT_BYTES])
        if keys is None:
            return message
        declines = type(message.body) is Disconnect and message.topic == keys.alias(me, peer)  # the peer has no ticket
        if declines or hmac.compare_digest(message.topic, keys.alias(peer, me)):
            return Message(keys.topic, message.body)
        return message


def read_tickets(file: Path | None) -> list[Ticket]:
    """Read the topic tickets (shared secrets) in a file.

    `#` starts a comment. A ticket may be quoted or span several lines. Any text that is not a ticket is an error. It
    could be a truncated ticket, and ignoring it would leave that topic open to everyone.

    Raises:
        BadRequest: the file is unreadable, invalid or empty. The error never includes a ticket.
    """
    if file is None:
        return []
    try:
        text = read_text_file(file, FILE_BYTES_MAX)
    except OSError as error:
        raise BadRequest(f"cannot read the file that topic-ticket-file names: {error.strerror}") from None
    except (NotText, TooLarge) as error:
        raise BadRequest(f"the file with tickets of topics, {file}, {error}") from None
    tickets: list[Ticket] = []
    pending = ""
    first_line = 0
    problem = None
    for number, line in enumerate(text.splitlines(), 1):
        for word in words_of(line.partition("#")[0]):
            first_line = first_line if pending else number
            pending += word
            if len(pending) > CHARS_MAX or not PREFIX.startswith(pending[: len(PREFIX)].lower()):
                expected = f"a ticket begins with {PREFIX}: make one with `rmb-peer topic ticket`"
                raise BadRequest(f"{file}, line {first_line}: {problem or expected}")
            try:
                tickets.append(Ticket.from_text(pending))
                pending = ""
                problem = None
            except BadRequest as error:
                problem = error
    if problem is not None:
        raise BadRequest(f"{file}, line {first_line}: {problem}")
    if not tickets:  # otherwise topics that were meant to be closed would be open
        raise BadRequest(f"{file} holds no ticket: make one with `rmb-peer topic ticket`")
    return tickets

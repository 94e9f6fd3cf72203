"""Topics that the operator has closed, by a list of members or by a ticket: who is heard there, and who is told."""

import hmac
from collections.abc import Iterable, Mapping
from pathlib import Path

from rmb_peer.gossip.core.messages import Disconnect, Message, PeerId, TopicId
from rmb_peer.gossip.core.publication import topic_id
from rmb_peer.gossip.core.tickets import HINT_BYTES, PREFIX, Ticket, TopicKeys
from rmb_peer.protocol.errors import BadRequest
from rmb_peer.protocol.pasted import CHARS_MAX, words_of
from rmb_peer.runtime.text_file import NotText, TooLarge, read_text_file

FILE_BYTES_MAX = 1024 * 1024
"""Room for the tickets of as many topics as a gateway takes part in."""


class ClosedTopics:
    """The operator's settings at one time. Topics that they do not name are open."""

    def __init__(self, tickets: Iterable[Ticket] = (), members: Mapping[str, frozenset[PeerId]] | None = None) -> None:
        """Of several tickets for one name the last one counts. `members` is by name."""
        self._tickets = {ticket.name: ticket for ticket in tickets}
        self._keys = {name: TopicKeys(ticket) for name, ticket in self._tickets.items()}
        self._by_hint = {keys.topic[:HINT_BYTES]: keys for keys in self._keys.values()}
        self._members = {self.id_of(name): twins for name, twins in (members or {}).items()}

    def id_of(self, name: str) -> TopicId:
        """The id of a topic. With a ticket it has nothing in common with the open topic of the same name."""
        return self._keys[name].topic if name in self._keys else topic_id(name)

    def keys_of(self, name: str) -> TopicKeys | None:
        """What comes of a topic's ticket."""
        return self._keys.get(name)

    def peers_of(self, name: str) -> tuple[PeerId, ...]:
        """The twins that a topic's ticket names."""
        return self._tickets[name].peers if name in self._tickets else ()

    def members_of(self, topic: TopicId) -> frozenset[PeerId] | None:
        """The list of a topic, if it has one."""
        return self._members.get(topic)

    def closed_by(self, name: str) -> list[str]:
        """For the status."""
        return ["ticket"] * (name in self._keys) + ["list"] * (self.id_of(name) in self._members)

    def is_closed(self, topic: TopicId) -> bool:
        """Whether a topic has a list or a ticket."""
        return topic in self._members or topic[:HINT_BYTES] in self._by_hint

    def lists(self, topic: TopicId, twin: PeerId) -> bool:
        """Whether a topic has no list, or one with this twin."""
        members = self._members.get(topic)
        return members is None or twin in members

    def outgoing(self, me: PeerId, peer: PeerId, message: Message) -> Message:
        """A message as it travels."""
        keys = self._by_hint.get(message.topic[:HINT_BYTES])
        if keys is None or keys.topic != message.topic:
            return message
        return Message(keys.alias(me, peer), message.body)

    def incoming(self, me: PeerId, peer: PeerId, message: Message) -> Message:
        """The inverse. Without the right proof it stays a message about a topic that we take no part in."""
        keys = self._by_hint.get(message.topic[:HINT_BYTES])
        if keys is None:
            return message
        declines = type(message.body) is Disconnect and message.topic == keys.alias(me, peer)  # it has no ticket
        if declines or hmac.compare_digest(message.topic, keys.alias(peer, me)):
            return Message(keys.topic, message.body)
        return message


def read_tickets(file: Path | None) -> list[Ticket]:
    """The tickets in a file: `#` begins a comment, and a ticket may be quoted or continue on the next lines.

    Other words are rejected: they may be a ticket without its beginning, whose topic would then be open.

    Raises:
        BadRequest: it cannot be used; says why, and never shows a ticket.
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
    pending, first_line, problem = "", 0, None
    for number, line in enumerate(text.splitlines(), 1):
        for word in words_of(line.partition("#")[0]):
            first_line = first_line if pending else number
            pending += word
            if len(pending) > CHARS_MAX or not PREFIX.startswith(pending[: len(PREFIX)].lower()):
                expected = f"a ticket begins with {PREFIX}: make one with `rmb-peer topic ticket`"
                raise BadRequest(f"{file}, line {first_line}: {problem or expected}")
            try:
                tickets.append(Ticket.from_text(pending))
                pending, problem = "", None
            except BadRequest as error:
                problem = error
    if problem is not None:
        raise BadRequest(f"{file}, line {first_line}: {problem}")
    if not tickets:  # else what was meant to be closed would be open
        raise BadRequest(f"{file} holds no ticket: make one with `rmb-peer topic ticket`")
    return tickets

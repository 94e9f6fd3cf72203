"""Topics that the operator has closed, by a list of members or by a ticket: who is heard there, and who is told."""

import hmac
import re
from collections.abc import Iterable, Mapping
from pathlib import Path

from rmb_peer.gossip.core.messages import Disconnect, Message, PeerId, TopicId
from rmb_peer.gossip.core.publication import topic_id
from rmb_peer.gossip.core.tickets import HINT_BYTES, Ticket, TopicKeys
from rmb_peer.protocol.errors import BadRequest
from rmb_peer.runtime.setting_values import plain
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
    """The tickets in a file: one in a line, `#` begins a comment.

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
    for number, line in enumerate(text.splitlines(), 1):
        words = map(plain, re.split(r"[\s,;]+", line.partition("#")[0]))
        try:
            tickets += map(Ticket.from_text, filter(None, words))
        except BadRequest as error:
            raise BadRequest(f"{file}, line {number}: {error}") from None
    if not tickets:  # else what was meant to be closed would be open
        raise BadRequest(f"{file} holds no ticket: make one with `rmb-peer topic ticket`")
    return tickets

"""Topics that span the own network and one partner. No I/O.

Gossip forwards, so a partner's site (a guest) gets what every member publishes. Guests therefore take part only while
all own members are shared. Gateways may have different member lists, so each message to a guest is filtered too.
"""

from collections.abc import Callable

from rmb_peer.gossip.core.messages import (
    Body,
    Digest,
    Fetch,
    ForwardJoin,
    Gossip,
    Graft,
    IHave,
    MessageId,
    NotHeld,
    PeerId,
    Shuffle,
    ShuffleReply,
    Stamp,
    Summary,
)
from rmb_peer.protocol.directory.state import Directory
from rmb_peer.protocol.live_sets import TwinSet, includes


class TopicBorder:
    """The decisions of one gateway on guests in topics.

    Attributes:
        guests: a live view of the present and former guests, by twin id.
    """

    def __init__(self, directory: Directory, me: PeerId) -> None:
        self.guests = directory.partners.guests
        self._directory = directory
        self._partners = directory.partners
        self._me = me
        self._obstacles: dict[TwinSet, str | None] = {}

    def refresh(self) -> None:
        """Forget the results of `obstacle`, because the directory may have changed."""
        self._obstacles.clear()

    def obstacle(self, members: TwinSet) -> str | None:
        """Return which member keeps a topic from including the partner that its list names, and what to do."""
        if members not in self._obstacles:
            self._obstacles[members] = self._find_obstacle(members)
        return self._obstacles[members]

    def _find_obstacle(self, members: TwinSet) -> str | None:
        name = next((one.partner for one in members.live if one.partner), "")
        if (partner := self._partners.named(name)) is None or not partner.is_active:
            return None
        own = (twin for twin in {self._me, *members} if not (twin in self.guests or self._directory.is_excluded(twin)))
        twin = min((twin for twin in own if not self._partners.is_exported(twin, partner.key)), default=None)
        if twin is None:
            return None
        advice = f"remove it, or ask this network's operator to run `rmb-relay partner share {name} {twin}`"
        return f"its member, site {twin}, is not shared with {name}: {advice}"

    def why_not(self, members: frozenset[PeerId] | TwinSet | None, guest: PeerId) -> str | None:
        """Return why a guest may not take part in a topic with this member list."""
        if reason := self._partners.why_not(self._me, guest):
            return reason
        if not isinstance(members, TwinSet) or not includes(members, guest, is_guest=True):
            return f"`topic-members` does not name {self._partners.label(guest)} for it"
        return self.obstacle(members)

    def visible_part(self, guest: PeerId, body: Body) -> Body | None:
        """Return a message without what concerns sites that a guest must not know of; `None` if nothing is left."""
        key = self.guests[guest].partner

        def is_visible(twin: PeerId) -> bool:
            other = self.guests.get(twin)
            return self._partners.is_exported(twin, key) if other is None else other.partner == key

        return _filtered(body, is_visible)


def _filtered(body: Body, is_visible: Callable[[PeerId], bool]) -> Body | None:
    def is_of_visible(message: MessageId | None) -> bool:
        return not isinstance(message, Stamp) or is_visible(message.author)

    match body:
        case Gossip() | Graft() | NotHeld():
            return body if is_of_visible(body.id) else None
        case ForwardJoin():
            return body if is_visible(body.peer.id) else None
        case Shuffle() if not is_visible(body.origin):
            return None
        case Shuffle() | ShuffleReply():
            return body._replace(nodes=tuple(node for node in body.nodes if is_visible(node.id)))
        case IHave():
            announced = tuple(one for one in body.entries if is_of_visible(one.id))
            return IHave(announced) if announced else None
        case Digest() | Summary():
            return body._replace(entries=tuple(one for one in body.entries if is_visible(one.author)))
        case Fetch():
            wanted = tuple(one for one in body.ranges if is_visible(one.author))
            return Fetch(wanted) if wanted else None
    return body

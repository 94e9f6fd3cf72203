"""The released constructors of px's connections. Until told otherwise, they trust every member."""

from collections.abc import Callable

from rmb_peer.protocol.pb import paxos_pb2 as pb
from rmb_peer.px.core import events as ev
from rmb_peer.px.core.removals import Removals
from rmb_peer.px.settings import Settings
from rmb_peer.px.transport.connection import MemberConnection
from rmb_peer.px.transport.peers import MemberLinks
from rmb_peer.px.transport.streams import Stream
from rmb_peer.runtime.former_classes import Adapter


class Connection(MemberConnection, Adapter):
    """A `MemberConnection` whose `is_trusted` is assigned later."""

    def __init__(self, stream: Stream, card: pb.Card, *, first: bool, spare: bool = False) -> None:
        super().__init__(stream, card, first=first, is_trusted=lambda: True, spare=spare)


class Links(MemberLinks, Adapter):
    """`MemberLinks` whose `trusts`, `round_trip_s` and `removals` are assigned later."""

    def __init__(
        self, settings: Settings, card: pb.Card, tell: Callable[[ev.Event], None], join: Callable[[str], None]
    ) -> None:
        self._assigned: Removals | None = None
        super().__init__(
            settings,
            card,
            tell=tell,
            join=join,
            trusts=lambda member: True,
            round_trip_s=lambda member: 0.0,
            removals=lambda: self._assigned,
        )

    @property
    def removals(self) -> Removals | None:
        """The rules for removed members."""
        return self._assigned

    @removals.setter
    def removals(self, removals: Removals | None) -> None:
        self._assigned = removals

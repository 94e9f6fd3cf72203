"""Closed topics: the operator's settings, and who gets past them."""

from collections import Counter

import pytest

from rmb_peer.gateway.configuration.config import config_of
from rmb_peer.gossip.bundles import Bundles
from rmb_peer.gossip.closed_topics import ClosedTopics, read_tickets
from rmb_peer.gossip.core import codec
from rmb_peer.gossip.core.messages import Gossip, Join, Message, Stamp
from rmb_peer.gossip.core.publication import topic_id
from rmb_peer.gossip.core.tickets import Ticket
from rmb_peer.gossip.gateway_transport import GatewayCarrier
from rmb_peer.protocol.errors import BadRequest
from rmb_peer.protocol.pb.gossip_pb2 import Bundle

TICKET = Ticket("news", bytes(32))
TEXT = TICKET.to_text()


def test_what_a_stranger_is_sent_lets_nobody_in():
    """Member 7 asks twin 9 in its search; that Join counts from 7 to 9 and between no others."""
    closed = ClosedTopics([TICKET])
    join = Message(closed.id_of("news"), Join(b""))
    sent = closed.outgoing(7, 9, join)
    assert closed.incoming(9, 7, sent) == join
    for me, sender in ((7, 9), (8, 9), (8, 7)):
        assert closed.incoming(me, sender, sent).topic not in (join.topic, topic_id("news"))


async def test_a_list_holds_for_authors_too():
    """A member with another list cannot bring in what a stranger has said."""
    closed, came, counts = ClosedTopics(members={"news": frozenset((8, 9))}), [], Counter()
    carrier = GatewayCarrier(7, Bundles(None, print), lambda: closed, lambda *pair: came.append(pair), counts)
    messages = [Message(topic_id("news"), Gossip(Stamp(author, 1, 1), b"x", 0)) for author in (9, 10)]
    for sender in (8, 10):
        carrier.arrived(sender, Bundle(messages=map(codec.encode, messages)).SerializeToString())
    assert (came, counts) == ([(8, messages[0])], {"refused": 3})


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize("form", ["{}", "# news\r\n\r\n  {} # mine\r\n", '"{}",\r'])
def test_a_file_as_people_save_it(tmp_path, encoding, form):
    """It holds the same ticket."""
    (tmp_path / "tickets").write_bytes(form.format(TEXT).encode(encoding))
    assert read_tickets(tmp_path / "tickets") == [TICKET]


@pytest.mark.parametrize(("text", "why"), [("# none", "holds no ticket"), (f"\n{TEXT[:-3]}", "line 2: .*cut off")])
def test_a_broken_file_opens_nothing(tmp_path, text, why):
    """It is refused, and the ticket is not shown."""
    (tmp_path / "tickets").write_text(text)
    with pytest.raises(BadRequest, match=why) as refused:
        read_tickets(tmp_path / "tickets")
    assert TEXT[:20] not in str(refused.value)


@pytest.mark.parametrize("given", ["news=7,pair", ["news = 7, 8,", "news=9"], {"news": [7, "pair"]}])
def test_lists_in_every_form(given):
    """A variable, flags, a table."""
    config = config_of([("here", {"topic-members": given, "group": "pair=8,9"})])
    assert config.closed_topics().members_of(topic_id("news")) == {7, 8, 9}


@pytest.mark.parametrize("given", ["7,8", "news=", "news=0", "news=Strangers", "news=*"])
def test_what_is_no_list(given):
    """The error shows the form."""
    with pytest.raises(BadRequest, match=r"here: .*TOPIC=TWINS"):
        config_of([("here", {"topic-members": given})])

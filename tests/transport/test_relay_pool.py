"""The pool: which link gets which parcel, in which order, and what happens when a relay fails. Time is injected."""

from collections.abc import Iterator

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from rmb_peer.protocol.link.outcomes import LinkOutcome, OutcomeCode
from rmb_peer.protocol.names import BULK_UID_PREFIX, PIECE_UID_PREFIX
from rmb_peer.transport import deferred
from rmb_peer.transport.health import PROBATION_S_FIRST, SILENT_S_MIN, STUCK_S
from rmb_peer.transport.inbox import Inbox
from rmb_peer.transport.outgoing_envelope import DeliveryState, LinkStatus, OutgoingEnvelope
from rmb_peer.transport.relay_link import RelayLink
from rmb_peer.transport.relay_pool import LARGE_BYTES, SWEEP_WATCHFUL_S, RelayPool
from tests.support.parcels import FAR_S, Endings

REFUSED = LinkOutcome(OutcomeCode.REFUSED, 404, "no")


class Clock:
    """Seconds that pass when told."""

    def __init__(self) -> None:
        self.now_s = 1000.0

    def __call__(self) -> float:
        return self.now_s


class Line:
    """Stands in for the connection of a link; the pool sees a real link.

    Attributes:
        room: parcels it takes yet.
        silent_since_s: since when a ping has not been answered.
        woken: how often the pool said that there is something to send.
        probes: how often the pool asked for a sign of life.
        carried: what it has taken and not ended.
    """

    def __init__(self, link: RelayLink, pool: RelayPool, patch: pytest.MonkeyPatch) -> None:
        self.link = link
        self._pool = pool
        self.room = 10_000
        self.silent_since_s: float | None = None
        self.woken = 0
        self.probes = 0
        self.carried: list[OutgoingEnvelope] = []
        patch.setattr(link, "fits", lambda size_bytes: link.connected and self.room > 0)
        patch.setattr(link, "wake", self._wake)
        patch.setattr(link, "probe", self._probe)

    def connect(self) -> None:
        self.link.connected = True
        self._pool.link_changed(self.link)

    def lose(self) -> None:
        self.silent_since_s = None
        carried, self.carried = self.carried, []
        self._pool.give_back(self.link, carried)
        self.link.connected = False
        self._pool.link_changed(self.link)

    def carry(self) -> list[str]:
        """Take all that the pool gives, as a speaker does."""
        taken = []
        while (parcel := self._pool.next_parcel(self.link)) is not None:
            self.carried.append(parcel)
            self.room -= 1
            taken.append(parcel.uid)
        return taken

    def end(self, *uids: str, how: DeliveryState | LinkOutcome = DeliveryState.STORED_AT_RELAY) -> None:
        """The relay ends these."""
        for uid in uids:
            parcel = next(parcel for parcel in self.carried if parcel.uid == uid)
            self.carried.remove(parcel)
            self.room += 1
            if isinstance(how, LinkOutcome):
                self._pool.refused(self.link, parcel, how)
            else:
                self._pool.arrived(self.link, parcel, how)

    def _wake(self) -> None:
        self.woken += 1

    def _probe(self) -> None:
        self.probes += 1


class Bed:
    """A pool with links that no network is behind."""

    def __init__(self, patch: pytest.MonkeyPatch, *urls: str) -> None:
        self.clock = Clock()
        self.endings = Endings()
        self.pool = RelayPool(
            urls,
            Inbox(),
            make_token=str,
            clock=self.clock,
            wall_clock=self.clock,
            random=lambda: 0.5,
            message_bytes_max=1000,
            twin=1,
        )
        self.lines = [Line(lane.link, self.pool, patch) for lane in self.pool._lanes]
        self.first, self.second = self.lines[:2]
        by_link = {line.link: line for line in self.lines}
        patch.setattr(RelayLink, "unanswered_s", property(lambda link: self._silence_s(by_link[link])))

    def _silence_s(self, line: Line) -> float:
        return 0.0 if line.silent_since_s is None else self.clock.now_s - line.silent_since_s

    def connect_both(self) -> None:
        for line in self.lines:
            line.connect()

    def silence(self, line: Line) -> None:
        line.silent_since_s = self.clock.now_s

    def send(self, *uids: str, twin: int = 2, size_bytes: int = 0, expires_at_s: int = FAR_S) -> None:
        for uid in uids:
            self.pool.send(self.endings.parcel(uid, twin=twin, size_bytes=size_bytes, expires_at_s=expires_at_s))

    def send_to(self, relay: str, *uids: str, twin: int) -> None:
        for uid in uids:
            self.pool.send(self.endings.parcel(uid, twin=twin, relays=(relay,)))

    def pass_s(self, seconds: float) -> None:
        """Let time pass, with the looks that the sweeper takes."""
        for _ in range(round(seconds / SWEEP_WATCHFUL_S)):
            self.clock.now_s += SWEEP_WATCHFUL_S
            self.pool.sweep()


@pytest.fixture
def bed() -> Iterator[Bed]:
    with pytest.MonkeyPatch.context() as patch:
        yield Bed(patch, "ws://first", "ws://second")


def test_only_the_preferred_link_gets_parcels(bed: Bed) -> None:
    """The first that is connected; the others wait."""
    bed.second.connect()
    bed.first.connect()
    bed.send("a", "b")
    assert bed.first.carry() == []
    assert bed.second.carry() == ["a", "b"]


def test_parcels_of_a_dead_link_leave_at_once_by_the_other(bed: Bed) -> None:
    """No time has to pass: the other link is woken, and what was on its way goes first, in order."""
    bed.connect_both()
    bed.send("a", "b")
    assert bed.first.carry() == ["a", "b"]
    bed.send("c")
    woken = bed.second.woken
    bed.first.lose()
    assert bed.second.woken > woken
    assert bed.second.carry() == ["a", "b", "c"]


def test_large_pieces_fail_with_their_connection(bed: Bed) -> None:
    bed.connect_both()
    bed.send("call", BULK_UID_PREFIX, size_bytes=20_000)
    bed.send(probe := f"{BULK_UID_PREFIX}probe")
    bed.first.carry()
    bed.send(PIECE_UID_PREFIX, size_bytes=20_000)
    bed.first.lose()
    assert bed.second.carry() == ["call", probe]
    assert [(uid, how.code) for uid, how in bed.endings.all] == [(BULK_UID_PREFIX, 503), (PIECE_UID_PREFIX, 503)]
    bed.second.lose()
    assert len(bed.endings.all) == 2


def test_order_is_kept_when_both_links_die(bed: Bed) -> None:
    """Parcels that both had go out again in the order in which they were sent, whoever died first."""
    bed.connect_both()
    bed.first.room = 2
    bed.send(*"abcde")
    assert bed.first.carry() == ["a", "b"]
    bed.pass_s(STUCK_S + 0.2)
    bed.second.room = 4
    assert bed.second.carry() == list("abcd")
    bed.first.lose()
    bed.second.lose()
    bed.first.room = 10
    bed.first.connect()
    assert bed.first.carry() == list("abcde")
    bed.first.end(*"abcde")
    assert [uid for uid, _ in bed.endings.all] == list("abcde")
    assert bed.pool.idle


def test_a_relay_that_acknowledges_nothing_loses_its_place(bed: Bed) -> None:
    """Its window is full for a second, and parcels wait: they leave by the other, behind copies of older ones."""
    bed.connect_both()
    bed.first.room = 1
    bed.send("a", "b")
    assert bed.first.carry() == ["a"]
    bed.pass_s(STUCK_S)
    assert bed.second.carry() == []
    bed.pass_s(0.2)
    assert bed.second.carry() == ["a", "b"]
    bed.send("c")
    assert bed.second.carry() == ["c"]
    assert bed.endings.all == []


def test_a_large_parcel_keeps_its_conversation_at_a_stuck_relay(bed: Bed) -> None:
    """It is not carried twice over a slow line, and nothing overtakes it; others move."""
    bed.connect_both()
    bed.first.room = 2
    bed.send("large", size_bytes=LARGE_BYTES + 1)
    bed.send("other", twin=3)
    bed.send("behind the large one")
    bed.send("behind the other", twin=3)
    bed.first.carry()
    bed.pass_s(STUCK_S + 0.2)
    assert bed.second.carry() == ["other", "behind the other"]
    bed.first.room = 2
    assert bed.first.carry() == ["behind the large one"]


def test_a_full_window_is_no_reason_while_it_moves(bed: Bed) -> None:
    """The second begins anew whenever something fits."""
    bed.connect_both()
    bed.send(*"abcdefgh")
    bed.first.room = 1
    for _ in range(6):
        assert len(bed.first.carry()) == 1
        bed.pass_s(STUCK_S)
        bed.first.room = 1
        bed.pass_s(0.2)
    assert bed.second.carry() == []


def test_a_silent_relay_is_left_within_a_second(bed: Bed) -> None:
    """What it has is offered to the other, too, in order and before younger ones, however large it is."""
    bed.connect_both()
    bed.send("a", size_bytes=2 * LARGE_BYTES)
    bed.send("b")
    assert bed.first.carry() == ["a", "b"]
    bed.silence(bed.first)
    bed.send("c")
    bed.pass_s(SILENT_S_MIN + 2 * SWEEP_WATCHFUL_S)
    bed.send("d")
    assert bed.second.carry() == list("abcd")
    assert bed.first.carry() == []
    assert bed.pool.copies == 2
    bed.second.end(*"abcd")
    assert bed.endings.all == [(uid, DeliveryState.STORED_AT_RELAY) for uid in "abcd"]
    assert bed.pool.idle


def test_two_endings_of_one_parcel_count_once(bed: Bed) -> None:
    """Whichever relay is first; the other one is heard, and told to nobody."""
    bed.connect_both()
    bed.send("a", "b")
    bed.first.carry()
    bed.silence(bed.first)
    bed.pass_s(1.0)
    assert bed.second.carry() == ["a", "b"]
    bed.first.silent_since_s = None
    bed.first.end("a", how=DeliveryState.STORED_AT_PEER)
    bed.second.end("a", "b")
    bed.first.end("b", how=REFUSED)
    assert bed.endings.all == [("a", DeliveryState.STORED_AT_PEER), ("b", DeliveryState.STORED_AT_RELAY)]
    assert bed.pool.idle


def test_a_refusal_waits_for_the_other_relay(bed: Bed) -> None:
    """While another relay may still deliver it, or is to get it, a refusal is not the end; two are."""
    bed.connect_both()
    bed.send("a", "b")
    bed.first.carry()
    bed.silence(bed.first)
    bed.pass_s(1.0)
    bed.first.silent_since_s = None
    bed.first.end("a", "b", how=REFUSED)
    assert bed.endings.all == []
    assert bed.second.carry() == ["a", "b"]
    bed.second.end("a")
    bed.second.end("b", how=REFUSED)
    assert bed.endings.all == [("a", DeliveryState.STORED_AT_RELAY), ("b", REFUSED)]


def test_what_the_copy_holder_loses_goes_out_again(bed: Bed) -> None:
    """The relay with the copies dies while the first is still silent: nothing hangs on a relay that does not answer."""
    bed.connect_both()
    bed.send("a")
    bed.first.carry()
    bed.silence(bed.first)
    bed.pass_s(1.0)
    bed.send("b")
    assert bed.second.carry() == ["a", "b"]
    bed.second.lose()
    bed.second.connect()
    bed.pass_s(0.2)
    assert bed.second.carry() == ["a", "b"]
    bed.first.lose()
    bed.second.end("a", "b")
    assert len(bed.endings.all) == 2
    assert bed.pool.idle


def test_a_copy_that_is_not_needed_is_not_sent(bed: Bed) -> None:
    """The original ends while the copy waits for room."""
    bed.connect_both()
    bed.send("a", "b")
    bed.first.carry()
    bed.silence(bed.first)
    bed.pass_s(1.0)
    bed.first.end("a")
    assert bed.second.carry() == ["b"]


def test_a_relay_that_recovers_is_used_again(bed: Bed) -> None:
    """After its probation, by conversations that begin then and whose record names it alone; it is asked meanwhile."""
    bed.connect_both()
    bed.send_to("first", "a", twin=3)
    assert bed.first.carry() == ["a"]
    bed.silence(bed.first)
    bed.pass_s(1.0)
    assert bed.first.probes > 0
    assert bed.second.carry() == ["a"]
    bed.second.end("a")
    bed.first.silent_since_s = None
    bed.first.end("a")
    bed.pass_s(0.2)
    bed.send_to("first", "b", twin=3)
    assert bed.second.carry() == ["b"]
    bed.second.end("b")
    bed.pass_s(PROBATION_S_FIRST)
    bed.send_to("first", "c", twin=3)
    assert bed.first.carry() == ["c"]


def test_a_place_is_kept_when_nobody_else_takes_parcels(bed: Bed) -> None:
    """One relay that is slow is better than another that is not connected, silent, or full."""
    bed.first.connect()
    bed.silence(bed.first)
    bed.pass_s(1.0)
    bed.send("a")
    assert bed.first.carry() == ["a"]
    bed.second.connect()
    bed.second.silent_since_s = bed.first.silent_since_s
    bed.second.room = 0
    bed.pass_s(1.0)
    bed.send("b")
    assert bed.first.carry() == ["b"]


def test_a_relay_in_the_record_is_chosen(bed: Bed) -> None:
    """Then no relay has to forward; the record of tfchain names no port. A failed one is no choice."""
    bed.connect_both()
    bed.send_to("second", "a", twin=3)
    bed.send_to("elsewhere", "b", twin=4)
    assert bed.first.carry() == ["b"]
    assert bed.second.carry() == ["a"]
    bed.second.end("a")
    bed.second.lose()
    bed.send_to("second", "c", twin=3)
    assert bed.first.carry() == ["c"]


def test_a_conversation_is_not_spread(bed: Bed) -> None:
    """It stays with its relay until all of it has ended, although a better one comes back meanwhile."""
    bed.second.connect()
    bed.send_to("first", "a", twin=3)
    assert bed.second.carry() == ["a"]
    bed.first.connect()
    bed.send_to("first", "b", twin=3)
    assert bed.second.carry() == ["b"]
    bed.second.end("a", "b")
    bed.send_to("first", "c", twin=3)
    assert bed.first.carry() == ["c"]


def test_what_waits_expires_and_what_is_on_its_way_does_not(bed: Bed) -> None:
    """A parcel on a living connection may have arrived: it ends there. Given back by a dead one, it says so."""
    bed.first.connect()
    bed.first.room = 1
    bed.send("a", "b", expires_at_s=1005)
    assert bed.first.carry() == ["a"]
    bed.pass_s(6.0)
    assert bed.endings.all == [("b", "not sent")]
    bed.first.lose()
    assert not bed.pool.idle
    bed.pass_s(0.2)
    assert bed.endings.all == [("b", "not sent"), ("a", "maybe arrived")]
    assert bed.pool.idle


def test_what_expires_before_its_turn_on_the_connection_ends(bed: Bed, monkeypatch: pytest.MonkeyPatch) -> None:
    bed.first.connect()
    bed.send("a", expires_at_s=1005)
    bed.first.carry()
    monkeypatch.setattr(bed.first.link, "take_expired", lambda _: [bed.first.carried.pop()])
    bed.pass_s(6.0)
    assert (bed.endings.all, bed.pool.idle) == ([("a", "maybe arrived")], True)


def test_a_copy_expires_without_a_word(bed: Bed) -> None:
    """The relay with the original still owes it an ending."""
    bed.connect_both()
    bed.second.room = 1
    bed.send("a", expires_at_s=1003)
    bed.first.carry()
    bed.silence(bed.first)
    bed.pass_s(1.0)
    bed.second.room = 0
    bed.pass_s(3.0)
    assert bed.endings.all == []
    bed.first.end("a")
    assert bed.endings.all == [("a", DeliveryState.STORED_AT_RELAY)]


def test_what_has_expired_is_not_sent(bed: Bed) -> None:
    """Also between two looks of the sweeper; what comes after it is."""
    bed.send("a", expires_at_s=1000)
    bed.send("b")
    bed.first.connect()
    assert bed.first.carry() == ["b"]
    assert bed.endings.all == [("a", "not sent")]


def test_the_status_names_the_preferred_relay_first(bed: Bed) -> None:
    """One entry for each relay."""
    bed.second.connect()
    assert bed.pool.status() == [
        LinkStatus("ws://second", True, None, None, 0, None),
        LinkStatus("ws://first", False, None, None, 0, None),
    ]


STEPS = st.lists(
    st.tuples(
        st.sampled_from(("send", "carry", "end", "pass", "lose", "connect", "silence", "answer", "fill")),
        st.integers(0, 2),
        st.integers(1, 8),
    ),
    max_size=80,
)


@pytest.mark.slow
@settings(max_examples=300, deadline=None)
@given(STEPS)
def test_every_parcel_ends_once_and_no_conversation_loses_its_order(steps: list[tuple[str, int, int]]) -> None:
    """Whatever three relays do, as long as each passes on in order: each parcel ends once, in order per destination."""
    with pytest.MonkeyPatch.context() as patch:
        bed = Bed(patch, "ws://first", "ws://second", "ws://third")
        sent = 0

        def carry(line: Line) -> None:
            before = len(line.carried)
            line.carry()
            for destination in ("2", "3"):
                run = [parcel.number for parcel in line.carried[before:] if parcel.destination == destination]
                assert run == sorted(run)

        for what, which, amount in steps:
            line = bed.lines[which]
            connected = line.link.connected
            if what == "send":
                for _ in range(amount):
                    bed.send(str(sent), twin=2 + sent % 2)
                    sent += 1
            elif what == "carry" and connected:
                carry(line)
            elif what == "end" and connected and line.silent_since_s is None:
                line.end(*[parcel.uid for parcel in line.carried[:amount]])
            elif what == "pass":
                bed.pass_s(amount / 4)
            elif what == "lose" and connected:
                line.lose()
            elif what == "connect" and not connected:
                line.connect()
            elif what == "silence" and connected and line.silent_since_s is None:
                bed.silence(line)
            elif what == "answer":
                line.silent_since_s = None
                line.room = 10_000
            elif what == "fill":
                line.room = amount
        for line in bed.lines:
            line.silent_since_s, line.room = None, 10_000
            if not line.link.connected:
                line.connect()
        for _ in range(3):
            bed.pass_s(0.2)
            for line in bed.lines:
                carry(line)
                line.end(*[parcel.uid for parcel in tuple(line.carried)])
        ended = [int(uid) for uid, _ in bed.endings.all]
        assert sorted(ended) == list(range(sent))
        for destination in (0, 1):
            conversation = [number for number in ended if number % 2 == destination]
            assert conversation == sorted(conversation)
        assert bed.pool.idle
        assert not bed.pool.pending
        assert not bed.pool._conversations
        assert not any(lane.offered for lane in bed.pool._lanes)


def test_a_leaving_relay_is_used_only_if_no_other_is_connected(bed: Bed) -> None:
    bed.first.connect()
    bed.pool.set_leaving("ws://first", True)
    bed.send("a", "b")
    assert bed.first.carry() == ["a", "b"]
    bed.second.connect()
    bed.send("c")
    bed.pass_s(SWEEP_WATCHFUL_S)
    assert (bed.first.carry(), bed.second.carry()) == ([], ["a", "b", "c"])


async def test_the_envelopes_of_a_removed_relay_wait_in_order_for_an_added_one(bed: Bed, monkeypatch) -> None:
    bed.first.connect()
    bed.send("a", "b")
    bed.first.carry()
    bed.send("c")
    bed.first.lose()
    await bed.pool.remove("ws://second")
    bed.pool.add("ws://third")
    await bed.pool.remove("ws://first")
    third = Line(bed.pool._lanes[0].link, bed.pool, monkeypatch)
    third.connect()
    bed.send("d")
    assert third.carry() == ["a", "b", "c", "d"]
    third.end("a", "b", "c", "d")
    assert bed.pool.idle


def test_a_record_may_list_a_relay_by_a_former_name(bed: Bed) -> None:
    bed.connect_both()
    bed.pool.set_names("ws://second", {"second", "former"}, {"first"})
    bed.send_to("former", "a", twin=3)
    assert bed.second.carry() == ["a"]


DEFERRED = LinkOutcome(OutcomeCode.REFUSED, 0, "slow", 200, deferred=True)


@pytest.mark.parametrize("is_lost", [True, False])
def test_a_failover_does_not_overtake_a_deferred_envelope(bed: Bed, is_lost: bool) -> None:
    bed.connect_both()
    bed.send("a", "b")
    bed.first.carry()
    bed.first.end("a", how=DEFERRED)
    bed.send("c")
    if is_lost:
        bed.first.lose()
    else:
        bed.silence(bed.first)
    bed.pass_s(2)
    assert bed.second.carry() == []
    bed.pass_s(0.1)
    assert bed.second.carry() == ["a", "b", "c"]


def test_a_deferred_envelope_expires_with_the_reason(bed: Bed) -> None:
    bed.connect_both()
    bed.send("a", expires_at_s=1001)
    bed.first.end(*bed.first.carry(), how=DEFERRED)
    bed.clock.now_s += 1
    bed.pool.sweep()
    assert "expired while it waited: slow" in str(bed.endings.all)
    assert bed.pool.idle and not bed.pool.deferred.counts()


@pytest.mark.parametrize("taken", [0, 20])
def test_beyond_the_memory_limit_only_a_request_to_a_fast_enough_receiver_waits(
    bed: Bed, monkeypatch: pytest.MonkeyPatch, taken: int
) -> None:
    monkeypatch.setattr(deferred, "RATE_MIN", 1)
    monkeypatch.setattr(deferred, "POSTPONED_MAX", 1)
    bed.connect_both()
    bed.send(*map(str, range(taken)))
    earlier = bed.first.carry()
    postponed: list[LinkOutcome] = []
    for uid in ("response", "request", "late response"):
        parcel = bed.endings.parcel(uid)
        parcel.is_request, parcel.postponed = uid == "request", postponed.append
        bed.pool.send(parcel)
    bed.first.end(*bed.first.carry(), how=DEFERRED)
    assert (postponed, list(dict(bed.endings.all))) == ([DEFERRED], ["late response"])
    bed.first.end(*earlier)
    assert bed.pool.deferred.counts() == {"2": 2} and bed.pool.deferred.limit_reached
    bed.clock.now_s += deferred.RATE_PERIOD_S
    bed.pool.sweep()
    assert bed.pool.deferred.counts() == {"2": 2 if taken else 1}
    assert ("already wait at this gateway" in str(dict(bed.endings.all).get("request"))) == (not taken)


FULL = LinkOutcome(OutcomeCode.REFUSED, 0, "full", 5000)


def respond(bed: Bed, *uids: str, size_bytes: int = 1) -> None:
    for uid in uids:
        parcel = bed.endings.parcel(uid)
        parcel.is_request = False
        parcel.data = bytes(size_bytes)
        bed.pool.send(parcel)


def test_rejected_responses_wait_in_order_and_hold_up_no_request(bed: Bed) -> None:
    bed.connect_both()
    respond(bed, "large", size_bytes=10**5)
    respond(bed, "a", "b")
    bed.send("rejected request")
    bed.first.end(*bed.first.carry(), how=FULL)
    respond(bed, "c")
    bed.send("request")
    assert bed.first.carry() == ["request"]
    bed.first.end("request")
    bed.pass_s(4)
    assert bed.first.carry() == []
    bed.pass_s(2)
    assert bed.first.carry() == ["a", "b", "large", "c"]
    assert list(dict(bed.endings.all)) == ["rejected request", "request"]


def test_a_deferred_request_among_rejected_responses_is_not_overtaken(bed: Bed) -> None:
    bed.connect_both()
    respond(bed, "response")
    bed.first.end(*bed.first.carry(), how=FULL)
    bed.send("a", "b")
    bed.first.carry()
    bed.first.end("a", how=DEFERRED)
    bed.send("c")
    bed.pass_s(6)
    assert bed.first.carry() == []
    bed.first.end("b", how=DEFERRED)
    assert bed.first.carry() == ["response", "a", "b", "c"]


@pytest.mark.parametrize("first", [FULL, DEFERRED])
def test_an_absent_caller_leaves_memory_for_others(
    bed: Bed, monkeypatch: pytest.MonkeyPatch, first: LinkOutcome
) -> None:
    monkeypatch.setattr(deferred, "POSTPONED_MAX", 20)
    monkeypatch.setattr(deferred, "BATCH_FIRST", 2)
    bed.connect_both()
    respond(bed, *map(str, range(20)))
    bed.first.end(*bed.first.carry(), how=first)
    assert bed.pool.deferred.responses == (10 if first is FULL else 20)
    bed.pass_s(6)
    bed.first.end(*bed.first.carry(), how=FULL)
    bed.clock.now_s += deferred.RATE_PERIOD_S
    bed.pool.sweep()
    assert bed.pool.deferred.responses == 9

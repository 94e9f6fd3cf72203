"""The part of a px member that serves its clients: appends their messages to the log exactly once, and runs their
linearizable reads.
"""

from collections.abc import Iterable
from functools import partial
from itertools import count
from operator import ge
from typing import NamedTuple

from rmb_peer.px.core import messages as msg
from rmb_peer.px.core.ballot import NO_BALLOT
from rmb_peer.px.core.entries import Batch, Entry, Submission
from rmb_peer.px.core.events import Agreed, AnswerRead, Busy, Gap
from rmb_peer.px.core.leader import Leader
from rmb_peer.px.core.outbox import Outbox
from rmb_peer.px.core.reads import Readers, ReadIndexRequests
from rmb_peer.px.core.replica import Replica
from rmb_peer.px.core.submissions import PendingSubmissions


class _ReportedGap(NamedTuple):
    """A leader's report that it lacks the client's message `expected`.

    It concerns only the submissions that were pending when it arrived. `lasts` has their last sequence numbers.
    """

    client: bytes
    expected: int
    lasts: frozenset[int]


class Service:
    """The part of a px member that forwards its clients' messages and linearizable reads to the leader, with retries.

    On the leader, it also queues those messages for the log and answers the read requests.
    """

    def __init__(self, replica: Replica, leader: Leader, outbox: Outbox, life: int) -> None:
        self._replica = replica
        self._leader = leader
        self._out = outbox
        self._waiting = PendingSubmissions()
        self._target = ""
        self._resent_s = self._settled_s = self._received_s = self._received_known_s = float("-inf")
        self._readers = Readers(life)
        self._read_index = ReadIndexRequests(NO_BALLOT)
        self._gap_queries = count(-1, -1)  # the ids of clients' reads are not negative
        self._unconfirmed_gaps: dict[int, _ReportedGap] = {}
        self._clients_with_gaps: set[bytes] = set()
        replica.applied.append(self._applied)

    # --- messages -----------------------------------------------------------------------------------------------------

    def submit(self, messages: Iterable[Submission]) -> None:
        """Forward local clients' messages to the leader, which appends them to the log.

        A message that is already committed is acknowledged at once. If too many are pending, a new message is rejected
        with `Busy`.
        """
        taken = []
        for submission in messages:
            if submission.last <= self._replica.state.clients.last(submission.client):
                self._agreed(submission)
            elif self._waiting.add(submission, self._replica.now_s):
                taken.append(submission)
            else:
                self._out.act(Busy(submission))
        self._forward(taken)

    def has_pending(self) -> bool:
        """Return whether a local client waits for a commit."""
        return bool(self._waiting.clients())

    def turn_to(self, leader: str) -> None:
        """Forward clients' messages to `leader` from now on, and resend all uncommitted messages to that member."""
        self._target = leader
        self._forward(self._waiting.overdue(float("inf"), self._replica.now_s))

    def _forward(self, messages: list[Submission]) -> None:
        if self._target and messages:
            self._out.tell(self._target, msg.Submit(tuple(messages)))

    def _applied(self, entry: Entry) -> None:
        waiting = self._waiting.clients()
        if type(entry) is Batch and waiting:
            self._answer({submission.client: None for submission in entry.messages if submission.client in waiting})

    def answer_all(self) -> None:
        """Tell local clients which of their pending messages are now committed.

        Call this after installing a snapshot, which may already contain some of those messages.
        """
        self._answer(list(self._waiting.clients()))

    def _answer(self, clients: Iterable[bytes]) -> None:
        for client in clients:
            is_agreed = partial(ge, self._replica.state.clients.last(client))
            for submission in self._waiting.take(client, is_agreed, self._replica.now_s):
                self._agreed(submission)

    def _agreed(self, submission: Submission) -> None:
        numbers = self._replica.state.clients.numbers(submission.client, submission.seq, submission.last)
        self._out.act(Agreed(submission, numbers))

    def on_submit(self, sender: str, message: msg.Submit) -> None:
        """Handle client messages that the member `sender` submits for the log.

        The leader queues them for appending. Any other member forwards them to the leader. They are forwarded at most
        once.
        """
        if self._leader.proposer is None:
            leader = self._replica.election.leader.member
            if leader not in ("", self._replica.me, sender) and not message.passed_on:
                self._out.tell(leader, message._replace(passed_on=True))
            return
        queue = self._leader.queue
        for submission in message.messages:
            expected = queue.expected(submission.client)
            if (rest := submission.from_seq(expected)) is not None:
                queue.add(rest)
            elif submission.seq > expected and not queue.is_moving(submission.client) and self._leader.is_ready():
                self._out.tell(submission.origin, msg.Expected(submission.client, expected))

    def on_expected(self, sender: str, message: msg.Expected) -> None:
        """Handle the leader's report that one of a client's messages is missing.

        Resend the missing message if this member holds it. Otherwise check the report with a linearizable read, because
        the sender may have been replaced by a leader that has committed the message.
        """
        client, expected = message
        if self._waiting.holds(client, expected):
            if self._replica.round_trips.passed_s(sender) >= self._resent_s:  # or it may be on its way already
                self._waiting.hurry(client)
        elif client not in self._clients_with_gaps and (lasts := self._waiting.lasts_above(client, expected)):
            query = next(self._gap_queries)
            self._unconfirmed_gaps[query] = _ReportedGap(client, expected, lasts)
            self._clients_with_gaps.add(client)
            self.read(query)

    def _reject_if_still_missing(self, gap: _ReportedGap) -> None:
        """Reject the client's later messages with `Gap`. Call this once the read for the report has completed."""
        client, expected, lasts = gap
        self._clients_with_gaps.remove(client)
        if expected > self._replica.state.clients.last(client) and not self._waiting.holds(client, expected):
            for submission in self._waiting.take(client, lasts.__contains__, self._replica.now_s):
                self._out.act(Gap(submission, expected))

    # --- reads --------------------------------------------------------------------------------------------------------

    def read(self, query: int) -> None:
        """Start the linearizable read with the id `query` for a local client, by asking the leader for its commit
        index.
        """
        self._readers.add(query)
        self._request_read_index()

    def _request_read_index(self) -> None:
        leader = self._replica.election.leader.member
        if leader and self._readers.begin():
            self._out.tell(leader, msg.AskMark(self._readers.token))

    def on_ask_mark(self, sender: str, message: msg.AskMark) -> None:
        """As the leader, queue a request for the commit index. The sender needs the index for a linearizable read.

        The response is sent once a quorum has confirmed our leadership.
        """
        proposer = self._leader.proposer
        if proposer is not None and self._leader.is_ready():
            if self._read_index.ballot != proposer.ballot:
                self._read_index = ReadIndexRequests(proposer.ballot)
            self._read_index.ask(sender, message.token)
            self._begin()

    def _begin(self) -> None:
        if self._read_index.begin(self._replica.acceptor.mark):
            self._send_confirm()

    def _send_confirm(self) -> None:
        confirm = msg.Confirm(self._read_index.ballot, self._read_index.round)
        for voter in self._replica.voters():
            self._out.tell(voter, confirm)

    def on_confirm(self, sender: str, message: msg.Confirm) -> None:
        """Answer the leadership check that a leader runs before a linearizable read.

        Confirm if the leader's ballot equals the one that this member has promised; otherwise refuse. This needs no
        disk write.
        """
        promised = self._replica.acceptor.promised
        same = promised == message.ballot
        self._out.tell(sender, msg.Confirmed(*message) if same else msg.Refuse(promised))

    def on_confirmed(self, sender: str, message: msg.Confirmed) -> None:
        """As the leader, count a follower's confirmation of our leadership.

        Once a quorum has confirmed, answer the waiting linearizable read requests with the commit index.
        """
        if message.ballot != self._read_index.ballot:
            return
        answer = self._read_index.confirmed(sender, message.round, self._replica.voters())
        if answer is not None:
            mark, asked = answer
            for member, token in asked:
                self._out.tell(member, msg.MarkIs(token, mark))
            self._begin()

    def on_mark_is(self, sender: str, message: msg.MarkIs) -> None:
        """Handle the leader's response to a request for its commit index (ReadIndex).

        The waiting linearizable reads can complete once the log is applied up to that index. If more reads are queued,
        send the next request.
        """
        self._readers.marked(message.token, message.mark)
        self._request_read_index()

    def answer_reads(self) -> None:
        """Complete the linearizable reads that are ready. Called after every event.

        A read is ready once this member has applied the log up to the commit index that the leader reported for it.
        """
        for query in self._readers.due(self._replica.acceptor.mark):
            if gap := self._unconfirmed_gaps.pop(query, None):
                self._reject_if_still_missing(gap)
            else:
                self._out.act(AnswerRead(query, self._replica.state.number))

    # --- every heartbeat ----------------------------------------------------------------------------------------------

    def repeat(self, leader_is_new: bool) -> None:
        """Resend overdue client messages, and the pending request for linearizable reads, to the leader.

        With `leader_is_new`, every uncommitted message counts as overdue. If the leader is unreachable, the messages
        also go to the other voters, which forward them.
        """
        replica = self._replica
        now_s = replica.now_s
        leader = replica.election.leader.member
        overdue = self._waiting.overdue(now_s if leader_is_new else self._overdue_before_s(leader), now_s)
        if leader_is_new or overdue:
            self._target = leader
        if overdue:
            self._resent_s = now_s
        self._forward(overdue)
        if overdue and leader != replica.me and leader not in replica.election.heard:
            for voter in replica.voters():
                if voter not in (replica.me, leader):
                    self._out.tell(voter, msg.Submit(tuple(overdue)))
        if leader and self._readers.under_way():
            self._out.tell(leader, msg.AskMark(self._readers.token))
        self._request_read_index()  # reads queued while there was no leader
        proposer = self._leader.proposer
        if self._read_index.under_way() and proposer is not None and proposer.ballot == self._read_index.ballot:
            self._send_confirm()

    def _overdue_before_s(self, leader: str) -> float:
        """Return the cutoff time for resending client messages to `leader`. Call this on every heartbeat.

        Messages that have made no progress since the cutoff must be resent. While the leader responds, the cutoff
        passes a message only after two heartbeats in sequence were answered. The response to the first arrives after
        the leader's proposal of the message. The second heartbeat is sent after this member's vote on it.
        """
        replica = self._replica
        passed_s = self._replica.round_trips.passed_s(leader)
        before_s = replica.now_s - 2 * replica.resend_s
        if leader != self._target or leader not in replica.election.heard:
            return before_s
        if passed_s >= self._received_known_s + replica.resend_s:
            self._settled_s, self._received_s, self._received_known_s = self._received_s, passed_s, replica.now_s
        return min(before_s, self._settled_s)

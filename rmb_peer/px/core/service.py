"""What a member does for local programs: messages into the order, once, and reads that are current."""

from collections.abc import Iterable
from functools import partial
from operator import ge

from rmb_peer.px.core import messages as msg
from rmb_peer.px.core.ballot import NO_BALLOT
from rmb_peer.px.core.entries import Batch, Entry, Submission
from rmb_peer.px.core.events import Agreed, AnswerRead, Busy, Gap
from rmb_peer.px.core.leader import Leader
from rmb_peer.px.core.outbox import Outbox
from rmb_peer.px.core.reads import Readers, ReadIndexRequests
from rmb_peer.px.core.replica import Replica
from rmb_peer.px.core.submissions import PendingSubmissions


class Service:
    """Passes messages and questions to the leader, again and again until they are answered; and answers as leader."""

    def __init__(self, replica: Replica, leader: Leader, outbox: Outbox, life: int) -> None:
        self._replica = replica
        self._leader = leader
        self._out = outbox
        self._waiting = PendingSubmissions()
        self._target = ""
        self._readers = Readers(life)
        self._questions = ReadIndexRequests(NO_BALLOT)
        replica.applied.append(self._applied)

    # --- messages -----------------------------------------------------------------------------------------------------

    def submit(self, messages: Iterable[Submission]) -> None:
        """Take messages of local clients."""
        taken = []
        for submission in messages:
            if submission.last <= self._replica.state.clients.last(submission.client):
                self._agreed(submission)
            elif self._waiting.add(submission, self._replica.now_s):
                taken.append(submission)
            else:
                self._out.act(Busy(submission))
        self._pass_on(taken)

    def turn_to(self, leader: str) -> None:
        """Another member leads, or begins to: it gets everything that waits."""
        self._target = leader
        self._pass_on(self._waiting.overdue(float("inf"), self._replica.now_s))

    def _pass_on(self, messages: list[Submission]) -> None:
        if self._target and messages:
            self._out.tell(self._target, msg.Submit(tuple(messages)))

    def _applied(self, entry: Entry) -> None:
        waiting = self._waiting.clients()
        if type(entry) is Batch and waiting:
            self._answer({submission.client: None for submission in entry.messages if submission.client in waiting})

    def answer_all(self) -> None:
        """A snapshot was installed: it may hold any of the messages that wait."""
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
        """Messages for the leader, which may be somebody else by now."""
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
        """The leader lacks an earlier message of a client. If we have it, it is sent again soon."""
        client, expected = message
        if self._waiting.holds(client, expected):
            self._waiting.hurry(client)
        elif expected > self._replica.state.clients.last(client):
            for submission in self._waiting.take(client, lambda last: last > expected, self._replica.now_s):
                self._out.act(Gap(submission, expected))

    # --- reads --------------------------------------------------------------------------------------------------------

    def read(self, query: int) -> None:
        """A local reader asks."""
        self._readers.add(query)
        self._ask()

    def _ask(self) -> None:
        leader = self._replica.election.leader.member
        if leader and self._readers.begin():
            self._out.tell(leader, msg.AskMark(self._readers.token))

    def on_ask_mark(self, sender: str, message: msg.AskMark) -> None:
        """A reader somewhere asks the leader."""
        proposer = self._leader.proposer
        if proposer is not None and self._leader.is_ready():
            if self._questions.ballot != proposer.ballot:
                self._questions = ReadIndexRequests(proposer.ballot)
            self._questions.ask(sender, message.token)
            self._begin()

    def _begin(self) -> None:
        if self._questions.begin(self._replica.acceptor.mark):
            self._send_confirm()

    def _send_confirm(self) -> None:
        question = msg.Confirm(self._questions.ballot, self._questions.round)
        for voter in self._replica.voters():
            self._out.tell(voter, question)

    def on_confirm(self, sender: str, message: msg.Confirm) -> None:
        """Whether the leader is still the one that we follow. No disk is needed for that."""
        promised = self._replica.acceptor.promised
        same = promised == message.ballot
        self._out.tell(sender, msg.Confirmed(*message) if same else msg.Refuse(promised))

    def on_confirmed(self, sender: str, message: msg.Confirmed) -> None:
        """One more member has promised nothing higher."""
        if message.ballot != self._questions.ballot:
            return
        answer = self._questions.confirmed(sender, message.round, self._replica.voters())
        if answer is not None:
            mark, asked = answer
            for member, token in asked:
                self._out.tell(member, msg.MarkIs(token, mark))
            self._begin()

    def on_mark_is(self, sender: str, message: msg.MarkIs) -> None:
        """The leader has answered; the reader waits until we have applied as much."""
        self._readers.marked(message.token, message.mark)
        self._ask()

    def answer_reads(self) -> None:
        """After every event."""
        for query in self._readers.due(self._replica.acceptor.mark):
            self._out.act(AnswerRead(query, self._replica.state.number))

    # --- every beat ---------------------------------------------------------------------------------------------------

    def repeat(self, leader_is_new: bool) -> None:
        """What was not answered may be lost. Who cannot reach the leader asks everybody to pass it on."""
        replica = self._replica
        now_s, leader = replica.now_s, replica.election.leader.member
        patience_s = 0 if leader_is_new else 2 * replica.resend_s  # there and back, and the disks
        overdue = self._waiting.overdue(now_s - patience_s, now_s)
        if leader_is_new or overdue:
            self._target = leader
        self._pass_on(overdue)
        if overdue and leader != replica.me and leader not in replica.election.heard:
            for voter in replica.voters():
                if voter not in (replica.me, leader):
                    self._out.tell(voter, msg.Submit(tuple(overdue)))
        if leader and self._readers.under_way():
            self._out.tell(leader, msg.AskMark(self._readers.token))
        self._ask()  # what was asked before anybody led
        proposer = self._leader.proposer
        if self._questions.under_way() and proposer is not None and proposer.ballot == self._questions.ballot:
            self._send_confirm()

"""One member with a disk that can lose what is not synced, and a clock of its own."""

from collections.abc import Callable, Iterable

from rmb_peer.px.core import events as ev
from rmb_peer.px.core.entries import member_id
from rmb_peer.px.core.member import Member
from rmb_peer.px.core.messages import Chosen, Message
from rmb_peer.px.recovery import chosen_part
from rmb_peer.px.storage.history import onlooker

Carry = Callable[[str, str, Message], None]


def checkpoints(records: list[ev.Record]) -> list[int]:
    return [index for index, record in enumerate(records) if type(record) is ev.Checkpoint]


class Node:
    """What a driver does, with a disk that is a list of blocks."""

    def __init__(self, name: str, names: frozenset[str], referee, carry: Carry, beat_s: float = 0.1) -> None:
        self.name = name
        self.names = names
        self.referee = referee
        self.carry = carry
        self.beat_s = beat_s
        self.now_s = 0.0
        self.wall_ms = 0
        self.disks = 0
        self.lives = 0
        self.queries = 0
        self.suspect = False
        self.blank()

    def blank(self, *blocks: tuple[ev.Record, ...]) -> None:
        """Begin with a disk that has a new id, and nothing but these blocks."""
        self.disks += 1
        self.id = member_id(self.name, str(self.disks))
        self.blocks = list(blocks)
        self.synced = len(blocks)
        self.start()

    def damage(self, block: int) -> None:
        """Start again, and find a changed byte in a block."""
        self.synced, reader = block, onlooker()
        list(reader.restore(self._since_checkpoint()))
        self.blank((chosen_part(reader, b""),))

    def copy(self) -> tuple[str, list]:
        """The data directory as it is now."""
        return self.id, self.blocks[: self.synced]

    def roll_back(self, copy: tuple[str, list], *, noticed: bool = True) -> None:
        """Start on an earlier copy; `noticed` as with a copied directory, else as with a snapshot of the disk."""
        self.blocks, self.synced, self.suspect = list(copy[1]), len(copy[1]), noticed
        self.referee.rolled_back(self)
        self.start()

    def promise_on_disk(self):
        reader = onlooker()
        list(reader.restore(self._since_checkpoint()))
        return reader.replica.acceptor.promised

    def start(self) -> None:
        """Begin with what is on the disk."""
        self.held: list[ev.Send] = []
        self.first_token = len(self.blocks)
        self.lives += 1
        self.member = Member(self.id, self.names, self.clock_ms, self.beat_s, life=self.lives << 32)
        self.member.replica.applied.append(lambda entry: self.referee.applied(self, entry))
        self.referee.restarts(self)
        self.act(self.member.restore(self._since_checkpoint()))
        self.referee.restarted(self)
        self.verified_at = None
        if self.suspect:
            self.handle(ev.Verify(strict=True))

    def _since_checkpoint(self) -> list[ev.Record]:
        records = self.records()
        return records[max(checkpoints(records), default=0) :]

    def records(self) -> list[ev.Record]:
        return [record for block in self.blocks[: self.synced] for record in block]

    def compact(self, written: bool = True) -> None:
        """Make a snapshot; it is written at leisure, so perhaps never."""
        self.handle(ev.Compact())
        if not written:
            self.blocks[-1] = tuple(record for record in self.blocks[-1] if type(record) is not ev.Checkpoint)

    def truncate(self) -> None:
        """Delete everything before the last snapshot that is durable."""
        records = self.records()
        if found := checkpoints(records):
            self.blocks[: self.synced] = [*[()] * (self.synced - 1), tuple(records[found[-1] :])]

    def clock_ms(self) -> int:
        return self.wall_ms + int(self.now_s * 1000)

    def crash(self, surviving: int) -> None:
        """Lose all but so many of the blocks that were not synced."""
        del self.blocks[self.synced + surviving :]
        self.sync(len(self.blocks) - self.synced, tell=False)
        self.start()

    def sync(self, count: int, tell: bool = True) -> None:
        """The disk has so many blocks more."""
        for block in self.blocks[self.synced : self.synced + count]:
            self.synced += 1
            for record in block:
                self.referee.durable(self, record)
        if self.verified_at is not None and self.synced >= self.verified_at:
            self.suspect, self.verified_at = False, None
        if tell and count:
            token = self.synced - self.first_token
            out = [send for send in self.held if send.after <= token]
            self.held = [send for send in self.held if send.after > token]
            for send in out:
                self._send(send)
            self.handle(ev.Synced(token))

    def unsynced(self) -> int:
        return len(self.blocks) - self.synced

    def handle(self, event: ev.Event) -> None:
        self.act(self.member.handle(event, self.now_s))

    def expire(self) -> None:
        """The member's time has come, on its own clock."""
        self.now_s = max(self.now_s, self.member.deadline())
        self.act(self.member.expire(self.now_s))

    def read(self) -> None:
        self.queries += 1
        self.referee.asked(self, self.queries)
        self.handle(ev.Read(self.queries))

    def act(self, actions: Iterable[ev.Action]) -> None:
        """Carry out what the member wants."""
        for action in actions:
            match action:
                case ev.Write(records, token):
                    self.blocks.append(records)
                    assert token == len(self.blocks) - self.first_token
                case ev.Send(_, _, after):
                    if after <= self.synced - self.first_token:
                        self._send(action)
                    else:
                        self.held.append(action)
                case ev.Deliver():
                    self.referee.delivered(self, action)
                case ev.Agreed():
                    self.referee.agreed(self, action)
                case ev.Gap(submission, expected):
                    self.referee.gaps.append((submission.seq, expected))
                case ev.AnswerRead():
                    self.referee.read(self, action)
                case ev.Load(snapshot):
                    self.referee.loaded(self, snapshot)
                case ev.Fetch(member, first):
                    if (answer := self._fetch(first)) is not None:
                        self._send(ev.Send(member, answer))
                case ev.RolledBack():
                    self.suspect, self.verified_at = True, None
                case ev.Verified():
                    self.verified_at = len(self.blocks)
                case ev.Diverged():
                    raise AssertionError(f"{self.id} and {action.member} differ up to {action.number}")

    def _fetch(self, first: int) -> Message | None:
        stored, entries = {}, []
        for record in self.records():
            if type(record) is ev.Checkpoint:
                if record.snapshot.slot >= first + len(entries):
                    return Chosen(first, tuple(entries)) if entries else record.snapshot
                stored = {report.slot: report.entry for report in record.accepted}
            elif type(record) is ev.Stored:
                stored[record.slot] = record.entry
            elif type(record) is ev.Marked:
                entries += [stored[slot] for slot in range(first + len(entries), record.slot + 1)]
        return Chosen(first, tuple(entries)) if entries else None

    def _send(self, send: ev.Send) -> None:
        self.referee.sent(self, send.message)
        self.carry(self.id, send.member, send.message)

"""Buffer for the disk writes, sends and deliveries that a px member's state machine requests.

It orders outgoing messages after the disk writes that they depend on.
"""

from collections import deque
from collections.abc import Callable, Iterable

from rmb_peer.px.core.events import Action, Marked, Record, Send, Write
from rmb_peer.px.core.messages import Message


class Outbox:
    """Buffer for the actions (journal writes, sends, deliveries) that a member produces while it handles one event.

    A message is sent only after the state that it reports is durable.

    Attributes:
        synced_mark: the highest commit index that a restart would find in the journal.
    """

    def __init__(self, me: str, handle: Callable[[str, Message], None]) -> None:
        """Create an empty buffer for the disk writes and sends of the member named `me`.

        `handle` receives the messages that this member sends to itself.
        """
        self._me = me
        self._handle = handle
        self._actions: list[Action] = []
        self._records: list[Record] = []
        self.synced_mark = 0
        self._marked = 0
        self._marks_by_write: deque[tuple[int, int]] = deque()
        self._written = 0
        self._synced = 0
        self._disk_moved_s = 0.0
        self._to_myself: deque[tuple[int, Message]] = deque()

    def act(self, action: Action) -> None:
        """Queue an output of the Paxos state machine other than a disk write or a send, such as a delivery of committed
        messages.
        """
        self._actions.append(action)

    def tell(self, member: str, message: Message) -> None:
        """Send a message immediately, without waiting for pending disk writes."""
        if member == self._me:
            self._handle(member, message)
        else:
            self._actions.append(Send(member, message))

    def answer(self, member: str, message: Message) -> None:
        """Send `message` to `member` once all journal records queued so far are synced to disk.

        A message from this member to itself waits in the same way.
        """
        after = self._written + 1 if self._records else self._written if self.is_writing() else 0
        if not after:
            self.tell(member, message)
        elif member == self._me:
            self._to_myself.append((after, message))
        else:
            self._actions.append(Send(member, message, after))

    def write(self, records: Iterable[Record]) -> None:
        """Queue records to be appended to the journal."""
        self._records += records

    def note(self, mark: int) -> None:
        """Queue a journal record of the commit index `mark`, if the index has advanced and no write is pending.

        With that record, a restarted member has fewer entries to fetch from the others.
        """
        if mark > self._marked and not self.is_writing():
            self._marked = mark
            self._records.append(Marked(mark))

    def synced(self, token: int, now_s: float) -> None:
        """Record that the journal writes up to the id `token` are durable.

        This member's messages to itself may be waiting for those writes. Deliver them now.
        """
        self._synced = max(self._synced, token)
        self._disk_moved_s = now_s
        while self._marks_by_write and self._marks_by_write[0][0] <= self._synced:
            self.synced_mark = self._marks_by_write.popleft()[1]
        while self._to_myself and self._to_myself[0][0] <= self._synced:
            self._handle(self._me, self._to_myself.popleft()[1])

    def is_writing(self) -> bool:
        """Return whether any journal record is still queued, or written but not yet synced to disk."""
        return bool(self._records) or self._written > self._synced

    def is_idle(self) -> bool:
        """Return whether no output (a send or a delivery of messages) is queued and no disk write is pending."""
        return not self._actions and not self.is_writing()

    def disk_is_stuck(self, now_s: float, patience_s: float) -> bool:
        """Return whether a journal write is pending and the disk has completed none for over `patience_s` seconds."""
        return self._written > self._synced and now_s > self._disk_moved_s + patience_s

    def restored(self, mark: int) -> None:
        """Discard the actions that were queued while the journal was replayed at startup.

        Also record `mark` as the commit index that is already on disk.
        """
        self._marked = self.synced_mark = mark
        self._actions.clear()

    def take(self, mark: int, now_s: float) -> list[Action]:
        """Return and clear the actions (disk writes, sends, deliveries) that the member must now perform.

        All queued journal records come first, combined into one `Write`.

        If there is such a write and the commit index `mark` has advanced, the write includes the new index.
        """
        if self._records:
            if mark > self._marked:
                self._marked = mark
                self._records.append(Marked(mark))
            if self._written == self._synced:
                self._disk_moved_s = now_s
            self._written += 1
            self._marks_by_write.append((self._written, self._marked))
            self._actions.insert(0, Write(tuple(self._records), self._written))
            self._records.clear()
        actions, self._actions = self._actions, []
        return actions

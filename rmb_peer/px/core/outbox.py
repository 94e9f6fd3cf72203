"""What a member wants done, and the order between its disk and its messages."""

from collections import deque
from collections.abc import Callable, Iterable

from rmb_peer.px.core.events import Action, Marked, Record, Send, Write
from rmb_peer.px.core.messages import Message


class Outbox:
    """Collects the actions of one event. No message leaves before what it claims is on the disk."""

    def __init__(self, me: str, handle: Callable[[str, Message], None]) -> None:
        """`handle` takes a message that this member sends to itself."""
        self._me = me
        self._handle = handle
        self._actions: list[Action] = []
        self._records: list[Record] = []
        self._marked = 0
        self._written = 0
        self._synced = 0
        self._disk_moved_s = 0.0
        self._to_myself: deque[tuple[int, Message]] = deque()

    def act(self, action: Action) -> None:
        """Anything but a write or a message."""
        self._actions.append(action)

    def tell(self, member: str, message: Message) -> None:
        """Send what claims nothing about our disk."""
        if member == self._me:
            self._handle(member, message)
        else:
            self._actions.append(Send(member, message))

    def answer(self, member: str, message: Message) -> None:
        """Send as soon as everything written so far is durable. Our own votes wait like those for others."""
        after = self._written + 1 if self._records else self._written if self.is_writing() else 0
        if not after:
            self.tell(member, message)
        elif member == self._me:
            self._to_myself.append((after, message))
        else:
            self._actions.append(Send(member, message, after))

    def write(self, records: Iterable[Record]) -> None:
        """Append to the journal."""
        self._records += records

    def note(self, mark: int) -> None:
        """Write the mark by itself when the disk has nothing else to do: a restart then begins further on."""
        if mark > self._marked and not self.is_writing():
            self._marked = mark
            self._records.append(Marked(mark))

    def synced(self, token: int, now_s: float) -> None:
        """The disk has everything up to this write."""
        self._synced = max(self._synced, token)
        self._disk_moved_s = now_s
        while self._to_myself and self._to_myself[0][0] <= self._synced:
            self._handle(self._me, self._to_myself.popleft()[1])

    def is_writing(self) -> bool:
        """Whether anything is not durable yet."""
        return bool(self._records) or self._written > self._synced

    def is_idle(self) -> bool:
        """Whether nothing is to be done, and nothing is being written."""
        return not self._actions and not self.is_writing()

    def disk_is_stuck(self, now_s: float, patience_s: float) -> bool:
        """Whether a write has been waiting for so long."""
        return self._written > self._synced and now_s > self._disk_moved_s + patience_s

    def restored(self, mark: int) -> None:
        """The journal was read: it knows of this mark, and nothing of it has to be done again."""
        self._marked = mark
        self._actions.clear()

    def take(self, mark: int, now_s: float) -> list[Action]:
        """Everything that was collected, the write first. The mark goes along; alone it is not worth a write."""
        if self._records:
            if mark > self._marked:
                self._marked = mark
                self._records.append(Marked(mark))
            if self._written == self._synced:
                self._disk_moved_s = now_s
            self._written += 1
            self._actions.insert(0, Write(tuple(self._records), self._written))
            self._records.clear()
        actions, self._actions = self._actions, []
        return actions

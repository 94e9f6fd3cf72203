"""The site name under which each twin is shown. No I/O."""

from collections import OrderedDict
from collections.abc import Callable

UNPINNED_MAX = 10_000
"""Maximum number of labels whose name is not pinned; about 3 MB. Anyone can add one, so the oldest are dropped."""


class NameLabels:
    """A one-to-one map between twins and names.

    Attributes:
        by_twin: the name of each twin; only for reading.
    """

    def __init__(self, changed: Callable[[], None]) -> None:
        """Create an empty map. `changed` is called after each change."""
        self.by_twin: dict[int, str] = {}
        self._by_name: dict[str, int] = {}
        self._unpinned: OrderedDict[int, None] = OrderedDict()
        self._changed = changed

    def put(self, twin_id: int, name: str, *, pinned: bool) -> None:
        """Label a twin, and take the name from any other twin."""
        if self.by_twin.get(twin_id) != name:
            self.drop_twin(twin_id)
            self.drop_name(name)
            self.by_twin[twin_id] = name
            self._by_name[name] = twin_id
            self._changed()
        elif pinned and twin_id in self._unpinned:
            self._changed()
        self._unpinned.pop(twin_id, None)
        if not pinned:
            self._unpinned[twin_id] = None
            if len(self._unpinned) > UNPINNED_MAX:
                self.drop_twin(next(iter(self._unpinned)))

    def drop_twin(self, twin_id: int) -> None:
        """Remove the label of a twin, if it has one."""
        if (name := self.by_twin.pop(twin_id, None)) is not None:
            del self._by_name[name]
            self._unpinned.pop(twin_id, None)
            self._changed()

    def drop_name(self, name: str, *, unless_of: int | None = None) -> None:
        """Remove a name from the twin that has it, unless that is the twin `unless_of`."""
        if (twin_id := self._by_name.get(name)) is not None and twin_id != unless_of:
            self.drop_twin(twin_id)

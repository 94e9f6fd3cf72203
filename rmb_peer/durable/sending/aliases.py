"""The destinations that may be one site: its twin id, and names that have queues because they were not resolved.

A message is sent only when no earlier one waits at an alias of its destination.
"""

from rmb_peer.registry.site_names import SiteNames


class Aliases:
    """Finds the aliases of a twin.

    Attributes:
        queued_names: the site names that have queues.
    """

    def __init__(self, names: SiteNames | None, *, all_have_names: bool) -> None:
        """With `all_have_names`, a twin whose name cannot be looked up now may have any name that is not pinned."""
        self.queued_names: set[str] = set()
        self._names = names
        self._all_have_names = all_have_names

    async def of(self, twin: int) -> set[str]:
        """Return the twin id in decimal, and the queued names that may stand for it."""
        found = {str(twin)}
        if (names := self._names) is None:
            return found
        if unpinned := {name for name in self.queued_names if names.pinned_id(name) is None}:
            label = names.peek_name(twin) or await names.name_of(twin)
            is_unknown = label is None and self._all_have_names and names.was_unanswered(twin)
            found.update(name for name in unpinned if is_unknown or name == label)
        return found.union(name for name in self.queued_names if names.current_id(name) == twin)

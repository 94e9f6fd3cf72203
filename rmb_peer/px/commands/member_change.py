"""The steps of `px members`, decided from the status of a running member. It does no I/O."""

from typing import Any


class MemberChange:
    """One change of the members. Removed members are readmitted first, because a new voter must catch up.

    Each `state` is a member's status.
    """

    def __init__(self, state: dict[str, Any], removed: list[str] | None, added: list[str]) -> None:
        """Plan the change. If `removed` is None, `added` replaces all current voters.

        Raises:
            ValueError: the member to replace is unknown.
        """
        self._add = set(added)
        self._remove = set(state["voters"] if removed is None else removed) - self._add
        self._readmit = self._add.intersection(state["removed"])
        known = {state["member"], *state["voters"], *state["carriers"], *state["not_connected"]}
        self._unknown = sorted(self._remove.difference(known, state["removed"]))
        if self._unknown and added:
            raise ValueError(f"{self._unknown[0]} is not a member; the voters are: {', '.join(state['voters'])}")

    def voters(self, state: dict[str, Any]) -> list[str]:
        """Return the voters after the change. A readmitted reader gets no vote."""
        added = self._add - self._readmit.intersection(state["readers"])
        return sorted(added.union(state["voters"]) - self._remove)

    def removes(self, name: str) -> bool:
        """Return whether the change removes a member."""
        return name in self._remove

    def next_request(self, state: dict[str, Any]) -> dict[str, list[str]] | None:
        """Return the request to send to the member; None if the change is done, or waits for a member to connect."""
        if self._readmit.intersection(state["removed"]):
            return {"voters": state["voters"], "readmit": sorted(self._readmit)}
        if state["still_needed"] or self.is_done(state):
            return None
        if self._readmit.intersection(self.voters(state)).difference(state["carriers"]):
            return None
        return {"voters": self.voters(state), "remove": sorted(self._remove)}

    def is_done(self, state: dict[str, Any]) -> bool:
        """Return whether the cluster has committed the change."""
        if state["still_needed"]:
            return False
        if self._has_removed_itself(state):
            return True
        if sorted(state["voters"]) != self.voters(state) or self._readmit.intersection(state["removed"]):
            return False
        return self._remove.issubset(state["removed"])

    def warnings(self) -> list[str]:
        """Return a line for each removed name that may be misspelled."""
        return [f"{name} is now removed, but was not a known member: check the spelling" for name in self._unknown]

    def _has_removed_itself(self, state: dict[str, Any]) -> bool:
        """Return whether the change has cut off this member, which may then never receive the log entry."""
        return state["member"] in self._remove.intersection(state["removed"])

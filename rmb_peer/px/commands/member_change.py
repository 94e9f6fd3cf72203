"""The steps of `px members`, decided from the status of a running member. It does no I/O."""

from typing import Any

from rmb_peer.px.api.removal import OLD_RELEASE


class MemberChange:
    """One change of the members. Removed members are readmitted first, because a new voter must catch up.

    Each `state` is a member's status. Before 0.6.0, that lacks `removed`, `still_needed`, `readers` and
    `without_removals`.
    """

    def __init__(self, state: dict[str, Any], removed: list[str] | None, added: list[str]) -> None:
        """Plan the change. If `removed` is None, `added` replaces all current voters.

        Raises:
            ValueError: the member to replace is unknown.
        """
        self._add = set(added)
        self._remove = set(state["voters"] if removed is None else removed) - self._add
        self._readmit = self._add.intersection(state.get("removed", ()))
        known = {state["member"], *state["voters"], *state["carriers"], *state["not_connected"]}
        self._unknown = sorted(self._remove.difference(known, state.get("removed", ())))
        if self._unknown and added:
            raise ValueError(f"{self._unknown[0]} is not a member; the voters are: {', '.join(state['voters'])}")

    def voters(self, state: dict[str, Any]) -> list[str]:
        """Return the voters after the change. A readmitted reader gets no vote."""
        added = self._add - self._readmit.intersection(state.get("readers", ()))
        return sorted(added.union(state["voters"]) - self._remove)

    def removes(self, name: str) -> bool:
        """Return whether the change removes a member."""
        return name in self._remove

    def next_request(self, state: dict[str, Any]) -> dict[str, list[str]] | None:
        """Return the request to send to the member; None if the change is done, or waits for a member to connect."""
        if self._readmit.intersection(state.get("removed", ())):
            if _old_planner(state):
                raise ValueError(OLD_RELEASE.format(_old_planner(state)))
            return {"voters": state["voters"], "readmit": sorted(self._readmit)}
        if state.get("still_needed") or self.is_done(state):
            return None
        if self._readmit.intersection(self.voters(state)).difference(state["carriers"]):
            return None
        return {"voters": self.voters(state), "remove": sorted(self._remove)}

    def is_done(self, state: dict[str, Any]) -> bool:
        """Return whether the cluster has committed as much of the change as its release can."""
        if state.get("still_needed"):
            return False
        if self._has_removed_itself(state):
            return True
        if sorted(state["voters"]) != self.voters(state) or self._readmit.intersection(state.get("removed", ())):
            return False
        return not self.unrecorded(state) or bool(_old_planner(state))

    def unrecorded(self, state: dict[str, Any]) -> list[str]:
        """Return the names whose removal is not in the log."""
        return [] if self._has_removed_itself(state) else sorted(self._remove.difference(state.get("removed", ())))

    def warnings(self, state: dict[str, Any]) -> list[str]:
        """Return the reasons why a member may still have access after the change."""
        if unrecorded := ", ".join(self.unrecorded(state)):
            return [f"{OLD_RELEASE.format(_old_planner(state))}, and then remove {unrecorded} again"]
        old = [name for name in state.get("without_removals", ()) if self._remove and name not in self._remove]
        unknown = [f"{name} is now removed, but was not a known member: check the spelling" for name in self._unknown]
        return [*unknown, *map(OLD_RELEASE.format, old)]

    def _has_removed_itself(self, state: dict[str, Any]) -> bool:
        """Return whether the change has cut off this member, which may then never receive the log entry."""
        return state["member"] in self._remove.intersection(state.get("removed", ()))


def _old_planner(state: dict[str, Any]) -> str:
    """Return the name of this member or of the leader, if its release cannot record removals; otherwise ""."""
    if "removed" not in state:
        return str(state["member"])
    return str(state["leader"]) if state["leader"] in state["without_removals"] else ""

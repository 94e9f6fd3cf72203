"""Which pinned site names have got another holder, and whether that one is accepted."""

import logging
from collections.abc import Callable, Collection, Container
from typing import TYPE_CHECKING

from rmb_peer.protocol.twin import Twin
from rmb_peer.registry.errors import RegistryUnavailable, TwinChanged
from rmb_peer.registry.name_pins import NamePin, NamePins, StoredName
from rmb_peer.runtime.logs import event, get_logger

if TYPE_CHECKING:
    from rmb_peer.registry.network_view import NetworkView

_LOG = get_logger("registry")


class NameChanges:
    """What the directory and the pins say about new holders of names.

    Attributes:
        follows: whether a holder that the directory announces is pinned without `twin accept`.
        conflicts: by name, the twin that waits to be accepted.
        names_of: by twin, the names that have stood for it here.
        count: grows whenever a pinned name may have begun or ceased to stand for a twin.
        listeners: called with each such name.
        on_accept: called with a twin for which `is_accepted` may have become true.
    """

    def __init__(self, view: "NetworkView | None", follows: bool, excluded: Container[int]) -> None:
        self._view = view
        self._excluded = excluded
        self.follows = follows and view is not None
        self.conflicts: dict[str, int] = {}
        self.names_of: dict[int, set[str]] = {}
        self._in_rules: dict[str, tuple[int, int]] = {}
        """The accepted and the present holder of each full name in the settings; 0 before its first."""
        self.on_accept: Callable[[int], None] = lambda twin_id: None
        self.count = 0
        self.listeners: list[Callable[[str], None]] = []

    def announced(self, name: str) -> int | None:
        """Return the site to which the copy of the directory gives a name. It omits an own name that never changed."""
        if self._view is None:
            return None
        directory = self._view.directory
        if (guest := directory.partners.holder(name)) is not None:
            return guest.twin_id if guest.twin_id in directory.partners.shared_by(guest.partner) else None
        twin_id = directory.namings.get(name)
        return None if twin_id in directory.removed else twin_id

    def loss(self, name: str, twin_id: int | None) -> TwinChanged | None:
        """Return the error for a full name that no longer stands for the guest to which it is pinned."""
        if self._view is None or not twin_id or not self._view.directory.partners.has_lost(twin_id, name):
            return None
        return TwinChanged(
            f"{name} no longer stands for {self._view.directory.partners.label(twin_id)}, and no shared site has that "
            "name: use the new name, or ask the partner's operator to share the site that has it now"
        )

    def has_moved(self, name: str, pinned: int | None) -> bool:
        """Return whether a name is in conflict, or the directory has taken it from the twin to which it is pinned."""
        return name in self.conflicts or self.announced(name) not in (None, pinned) or bool(self.loss(name, pinned))

    async def check(self, pins: NamePins, name: str, pin: NamePin | None, twin: Twin) -> None:
        """Like `NamePins.check`, but follow an announced holder. A relay's word is not enough: it may be outdated."""
        if self.follows and self._view is not None and pin is not None and pin.twin_id != twin.id:
            is_current = self.announced(name) == twin.id or await self._view.guests.confirm() is None
            # A new signing key undoes a forged rename by omitting its announcement.
            is_first_holder = self._view.keys.generation > 0 and name not in self._view.directory.namings
            if self.announced(name) == twin.id or (is_current and is_first_holder):
                await pins.replace(name, twin)
                event(_LOG, logging.WARNING, "a name has a new holder", site=name, twin=twin.id, former=pin.twin_id)
        await pins.check(name, twin)

    async def review_rules(self, pins: NamePins, names: Collection[str]) -> bool:
        """Compare the holders of the full names in the settings with the accepted ones; return whether any differs."""
        self._in_rules = {name: holders for name, holders in self._in_rules.items() if name in names}
        for name in names:
            try:
                await self._review_rule(pins, name)
            except RegistryUnavailable:  # the status reports an outage of Redis, and the next call tries again
                break
        return any(accepted != present for accepted, present in self._in_rules.values())

    async def _review_rule(self, pins: NamePins, name: str) -> None:
        before = self._in_rules.get(name)
        twin_id = self.announced(name)
        if self._view is None or before == (twin_id, twin_id) or (before and twin_id is None):
            return
        if twin_id is None:
            accepted = twin_id = await pins.holder_in_rule(name)
        else:
            holder = NamePin(twin_id, self._view.directory.partners.guests[twin_id].account)
            accepted = await pins.compare_in_rule(name, holder, follow=self.follows)
        self._in_rules[name] = accepted, twin_id
        if accepted == twin_id:
            self.on_accept(twin_id)
        if accepted != twin_id and before != (accepted, twin_id):
            text = "a name in the rules has a new holder"
            event(_LOG, logging.WARNING, text, site=name, twin=twin_id, former=accepted)

    def is_accepted(self, name: str, twin_id: int) -> bool:
        """Return whether a rule with a full name may allow its holder. A pin that is not read yet allows nobody."""
        accepted, _ = self._in_rules.get(name, (None, None))
        return self.follows or accepted in (0, twin_id)

    def awaits_successor(self, twin_id: int | None) -> bool:
        """Return whether durable messages for a twin's names wait for their next holder, because it was removed."""
        return self.follows and self._view is not None and twin_id in self._view.directory.removed

    def note(self, name: str, stored: StoredName) -> None:
        """Take note of a name's holders, and of whether it is in conflict."""
        for twin_id in stored.used_for:
            self.names_of.setdefault(twin_id, set()).add(name)
        before = self.conflicts.pop(name, None)
        if stored.conflict is not None:
            self.conflicts[name] = stored.conflict.twin_id
        if before != self.conflicts.get(name):
            self.tell(name)

    def tell(self, name: str) -> None:
        """Count a change of a name, and call the listeners."""
        self.count += 1
        for listener in self.listeners:
            listener(name)

    def problems(self, flags: str = "") -> list[tuple[str, str]]:
        """Return a text and advice for each conflict that can be accepted. `flags` say where the pins are."""
        in_rules = [
            (
                f"The name {name} has passed from twin {accepted} to twin {present}, so it allows nobody",
                f"if twin {present} is the right site, run `rmb-peer twin accept {name}{flags}`; "
                "otherwise edit those rules",
            )
            for name, (accepted, present) in sorted(self._in_rules.items())
            if accepted != present and present not in self._excluded and name not in self.conflicts
        ]
        return in_rules + [
            (
                f"The name {name} is in conflict: calls to it fail, durable messages wait, and it allows nobody",
                f"if twin {twin_id} is the right site, run `rmb-peer twin accept {name}{flags}`",
            )
            for name, twin_id in sorted(self.conflicts.items())
            if twin_id not in self._excluded and ("@" not in name or twin_id == self.announced(name))
        ]

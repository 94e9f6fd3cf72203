"""Keeps a bridge's commands closed to own sites when only partners are left in the `allow` rules that name them."""

import asyncio

from rmb_peer.bridges.configuration.rules import VERSION, RuleList, Rules
from rmb_peer.bridges.core.object_requests import BYTES, OBJECTS
from rmb_peer.bridges.core.requests import MESSAGES
from rmb_peer.bridges.failover.takeover_notice import TAKEOVER
from rmb_peer.bridges.identity.author_search import AUTHOR
from rmb_peer.bridges.state.positions import Positions
from rmb_peer.endpoint.closed_commands import ClosedCommands

STORED_AS = "closed"
"""Name under which the closed commands are saved beside the positions."""


class ClosedRules:
    """A bridge's `ClosedCommands`, with their storage."""

    def __init__(self, rules: Rules) -> None:
        self._closed = ClosedCommands()
        self._recalled_from: Positions | None = None
        self._recalled = asyncio.Event()
        self.update(rules)

    def update(self, rules: Rules) -> None:
        """Apply reloaded rules."""
        self._rules = rules
        self._own = rules.allow and rules.allow.for_own_sites()
        self._closed.update(_named_by(self._own), _named_by(rules.allow))

    def denies(self, twin: int, command: str) -> bool:
        """Return whether a command stays closed to a twin although the rules alone would not restrict it."""
        if command not in self._closed.held or self._rules.live.is_guest(twin):
            return False
        return self._own is None or not self._own.permits(twin, command)

    def problems(self) -> list[tuple[str, str]]:
        """Return a text and advice if a command is closed only because it was."""
        if not (held := ",".join(sorted(self._closed.held))):
            return []
        text = f"No `allow` rule for {held} names an own site any more, so the bridge stays closed to own sites"
        return [(text, f'own-sites = "deny" keeps this, and the rule "*:{held}" leaves it to `readers`')]

    async def sync(self, positions: Positions) -> None:
        """Add what `positions` holds from an earlier run or term, and save any change."""
        stored = await positions.load(STORED_AS) or ""  # every time, because Redis may have lost it
        if self._recalled_from is not positions:  # only once, or it could close what a reload has opened since
            self._recalled_from = positions
            self._closed.recall(stored)
            self._recalled.set()
        if self._closed.text != stored:
            await positions.save(STORED_AS, self._closed.text)

    async def decided(self, positions: Positions) -> None:
        """Wait for the first `sync` with `positions`, if it could close a command."""
        if _named_by(self._rules.allow) != _named_by(self._own):
            while self._recalled_from is not positions:
                self._recalled.clear()
                await self._recalled.wait()


def _named_by(allow: RuleList | None) -> list[str]:
    return [] if allow is None else [VERSION, *filter(allow.names, (AUTHOR, BYTES, MESSAGES, OBJECTS, TAKEOVER))]

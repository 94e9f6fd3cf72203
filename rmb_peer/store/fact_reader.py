"""Reads the facts of one Redis server again and again, for a gateway, a relay and each server of a cluster."""

import logging
from typing import Any

from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.store import exceptions
from rmb_peer.store.address import Command
from rmb_peer.store.advice import PERSISTENCE_UNKNOWN
from rmb_peer.store.facts import Safety, ServerFacts, StatedMemory
from rmb_peer.store.full import Call
from rmb_peer.store.info import info_of

_LOG = get_logger("store")


class FactReader:
    """Asks one server about itself, and remembers which questions its login may not ask."""

    def __init__(self, stated: StatedMemory) -> None:
        self._stated = stated
        self._facts: ServerFacts | None = None
        self._denied: set[Command] = set()

    async def read(self, call: Call) -> ServerFacts:
        """Return the present facts. If the server rejects INFO, those of its last reply stay.

        Evictions before the first reply do not count, because the policy may have been corrected since.

        Raises:
            exceptions.RedisError: the server does not respond.
        """
        info = info_of(await self.ask(call, "INFO") or b"")
        if self._facts is not None and self._facts.info:
            self._facts = self._facts.after(info or self._facts.info)
            return self._facts
        facts = ServerFacts(info, self._stated).without_past
        if self._facts is None and facts.persistence is Safety.UNKNOWN:
            event(_LOG, logging.WARNING, PERSISTENCE_UNKNOWN, advice="ask its operator")
        self._facts = facts
        return facts

    async def ask(self, call: Call, *command: str | int) -> Any:
        """Return a command's reply; `None` if the server rejects it."""
        if command not in self._denied:
            try:
                return await call(*command)
            except exceptions.NoPermissionError:
                self._denied.add(command)  # repeats would fill the ACL log
            except exceptions.ResponseError:
                pass
        return None

    async def exists(self, call: Call, *command: str) -> bool:
        """Return whether the server has a command, even if this login may not use it."""
        return await self.ask(call, *command) is not None or command in self._denied

"""Makes a site that was offline read its network's directory before it handles the messages that waited for it."""

import asyncio
import logging
import time

from rmb_peer.registry.cached import EXCLUSIONS_S_MAX
from rmb_peer.registry.errors import RegistryUnavailable
from rmb_peer.registry.network_view import DirectorySource, NetworkView
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.transport.relay_link import RelayLink
from rmb_peer.transport.relay_pool import RelayPool

JUST_READ_S = 2.0
"""Seconds for which the copy that was read at the start counts as current for the first connection."""

_LOG = get_logger("registry")


class DirectoryHold:
    """Holds a pool's inbox whenever the pool comes online, for at most `EXCLUSIONS_S_MAX`.

    While the entries of a new signing key are read, it has no time limit: those of the former key may be forged.
    """

    def __init__(self, pool: RelayPool, view: NetworkView, source: DirectorySource) -> None:
        self._pool = pool
        self._view = view
        self._source = source
        self._is_first = True
        self._is_due = asyncio.Event()
        self._has_new_key = False
        pool.link_listeners.append(self._on_link)
        view.listeners.append(lambda facts: self._check_key())
        self._check_key()

    async def run(self) -> None:
        """Read the directory and release the inbox after each hold, until cancelled."""
        while True:
            await self._is_due.wait()
            try:
                async with asyncio.timeout(EXCLUSIONS_S_MAX):
                    while self._is_due.is_set():
                        self._is_due.clear()
                        await self._source.catch_up()
            except (RegistryUnavailable, TimeoutError) as error:
                reason = str(error) or f"no response within {EXCLUSIONS_S_MAX:g} s"
                if self._has_new_key:
                    event(_LOG, logging.WARNING, "messages wait for the directory of the new key", reason=reason)
                else:
                    event(_LOG, logging.WARNING, "handling messages with an unconfirmed directory", reason=reason)
            if not self._has_new_key:
                self._pool.inbox.release()

    def _check_key(self) -> None:
        if self._has_new_key != (self._view.pending is not None):
            self._has_new_key = not self._has_new_key
            self._pool.inbox.hold()
            self._is_due.set()

    def _on_link(self, link: RelayLink) -> None:
        if not link.connected:
            self._source.doubt(link.url)
        elif not self._pool.anyone_connected.is_set():
            self._view.returns += 1
            is_first, self._is_first = self._is_first, False
            if not (is_first and 0 <= time.time() - (self._view.confirmed_at_s or 0) <= JUST_READ_S):
                self._pool.inbox.hold()
                self._is_due.set()

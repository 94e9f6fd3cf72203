"""Keeps a relay's copy of the registry current.

It applies the registry's change feed. Between two polls, it also compares one page of all twins with the copy, if a
comparison is due. That fills a new copy, and corrects it after the registry was restored or recreated.
"""

import asyncio
import logging
import random
import time
from collections.abc import Callable
from dataclasses import replace
from typing import Any

from relay.monitoring.registry_copy import ADVICE, Condition, CopyState
from relay.registry.mirror.copy import RegistryCopy
from relay.registry.mirror.pages import PAGE, list_in, position_in, read_page, read_twins
from rmb_peer.protocol.address import TWIN_ID_MAX
from rmb_peer.protocol.backoff import Backoff
from rmb_peer.protocol.errors import BadRequest, InvalidSignature
from rmb_peer.protocol.name_record import SignedName
from rmb_peer.protocol.releases import UPGRADE
from rmb_peer.protocol.twin_record import SignedTwin
from rmb_peer.registry.change_feed import EXCLUDED_MAX
from rmb_peer.registry.errors import NotAdmitted, RegistryRefused, RegistryUnavailable
from rmb_peer.registry.exclusions import DELETED, Exclusion
from rmb_peer.registry.http import JsonClient
from rmb_peer.registry.read_limits import failing_alone
from rmb_peer.runtime.logs import event, get_logger

POLL_S = 10
"""Duration of a long poll. The copy's age stays below this while the registry responds."""

PAUSE_S = 0.2
"""Seconds between two polls, so that a burst of changes arrives in few responses."""

RETRY_S_FIRST = 0.5
RETRY_S_MAX = 5.0

COMPARE_EVERY_S = 6 * 3600.0
"""Seconds between comparisons. They find what the feed has not reported."""

_LOG = get_logger("relay.registry")


class Follower:
    """The writer of a registry copy. Only one may run at a time."""

    def __init__(
        self,
        copy: RegistryCopy,
        registry: JsonClient,
        *,
        on_rejected: Callable[[], None] = lambda: None,
        now_s: Callable[[], float] = time.time,
    ) -> None:
        """Prepare to update `copy` from `registry`; `on_rejected` is called for each forged or malformed entry."""
        self._copy = copy
        self._registry = registry
        self._on_rejected = on_rejected
        self._now_s = now_s
        self._in_contact = False
        self._logged: int | None = None

    async def run(self) -> None:
        """Update the copy until cancelled."""
        self._in_contact = False
        pauses = Backoff(RETRY_S_FIRST, RETRY_S_MAX, random.random)
        while True:
            try:
                await self.step(POLL_S)
            except RegistryUnavailable as error:  # this relay's Redis
                self._note(Condition.UNREACHABLE, error.detail)
                self._in_contact = False
            if self._in_contact:
                pauses.reset()
            await asyncio.sleep(PAUSE_S if self._in_contact else pauses.next_s())

    async def step(self, wait_s: int = 0) -> CopyState:
        """Copy one page of changes, and compare one page of twins if that is due; return the new state.

        Raises:
            RegistryUnavailable: this relay's Redis is unavailable.
        """
        state = await self._copy.state()
        reason = ""
        try:
            with failing_alone(self._registry.base):
                state = await self._advance(state, wait_s if self._in_contact and state.compared_s else 0)
        except NotAdmitted as error:
            state = replace(state, condition=Condition.NOT_ALLOWED, public=False)
            reason = error.detail
        except RegistryUnavailable as error:
            state = replace(state, condition=Condition.UNREACHABLE)
            reason = error.detail
        self._in_contact = not reason
        await self._copy.save(state)
        self._note(Condition(state.condition), reason)
        return state

    async def _advance(self, state: CopyState, wait_s: int) -> CopyState:
        position = {"after": state.after, "wait": wait_s} if state.feed else {}
        page = await self._read("/changes", limit=PAGE, excluded=1, copy=1, **position)
        feed, following = position_in(page, self._registry)
        if "names" not in page:
            raise RegistryUnavailable(f"{self._registry.base} runs an outdated release: {UPGRADE}")
        if state.feed not in ("", feed):
            event(_LOG, logging.WARNING, "the registry was restored or recreated: comparing its copy with it")
            return await self._advance(CopyState(current_s=state.current_s), 0)
        for change in self._exclusions(page):
            await self._copy.copy_exclusion(change)
        is_behind = len(await self._copy_twins(page)) >= PAGE
        now_s = self._now_s()
        is_due = state.compared_to is None and not 0 <= now_s - state.compared_s < COMPARE_EVERY_S
        if is_due or not self._in_contact:  # a restore of Redis's own files may have gone unnoticed
            await self._copy_all_exclusions()
        state = replace(state, feed=feed, after=following, public=page.get("public") is True)
        if is_due or state.compared_to is not None:
            reached = await self._compare(state.compared_to or 0)
            state = replace(state, compared_to=reached, compared_s=now_s if reached is None else state.compared_s)
        if is_behind or not state.compared_s:
            return replace(state, condition=Condition.COPYING)
        return replace(state, current_s=now_s, condition=Condition.CURRENT)

    async def _compare(self, after: int) -> int | None:
        """Make the copy equal to the next page of twins; return the page's last id, or `None` after the last page."""
        page, following = await read_twins(self._registry, after)
        await self._copy.keep_only(await self._copy_twins(page), after, following or TWIN_ID_MAX)
        return following

    async def _copy_twins(self, page: dict[str, Any]) -> list[int]:
        """Copy the records and names of a page, and return the ids of its twins."""
        twin_ids = []
        for value in self._list(page, "twins"):
            try:
                record = SignedTwin.from_json(value)
                twin_ids.append(record.twin.id)
                if (newer := await self._copy.copy_record(record)) is not None:
                    await self._send_back(newer)
            except (BadRequest, InvalidSignature, RegistryRefused) as error:
                self._reject(error)
        names = {}
        for value in self._list(page, "names"):
            try:
                signed = SignedName.from_json(value)
                signed.verify()
                names[signed.twin_id] = signed
            except (BadRequest, InvalidSignature) as error:
                self._reject(error)
        await self._copy.copy_names(twin_ids, names)
        return twin_ids

    async def _send_back(self, record: SignedTwin) -> None:
        reply = await self._registry.request("PUT", f"/twins/{record.twin.id}", body=record.with_prekey(b"").to_json())
        text = "the registry has an older record than its copy: sent it the newer one"
        event(_LOG, logging.WARNING, text, twin=record.twin.id, result=reply.error or "accepted")

    async def _copy_all_exclusions(self) -> None:
        complete: list[Exclusion] = []
        after = 0
        for _ in range(EXCLUDED_MAX // PAGE):
            page = await self._read("/excluded", after=after, limit=PAGE)
            complete += self._exclusions(page)
            following = page.get("next")
            if following is None and page:
                await self._copy.copy_exclusions(complete)
                return
            if type(following) is not int or following <= after or len(complete) > EXCLUDED_MAX:
                break
            after = following
        raise RegistryUnavailable(f"{self._registry.base} sent an unusable list of deleted and suspended twins")

    def _exclusions(self, page: dict[str, Any]) -> list[Exclusion]:
        found = []
        for value in self._list(page, "excluded"):
            try:
                one = Exclusion.from_json(value)
                if one.state == DELETED and not one.account:
                    raise RegistryUnavailable(f"the exclusion of twin {one.twin_id} has no valid account")
                found.append(one)
            except RegistryUnavailable as error:
                self._reject(error)
        return found

    def _list(self, page: dict[str, Any], field: str) -> list[Any]:
        return list_in(page, field, self._registry)

    async def _read(self, path: str, **query: int) -> dict[str, Any]:
        return await read_page(self._registry, path, **query)

    def _reject(self, error: Exception) -> None:
        self._on_rejected()
        event(_LOG, logging.ERROR, "an entry of the registry is not copied", reason=str(error)[:200])

    def _note(self, condition: Condition, reason: str) -> None:
        """Log the condition if it has changed."""
        if condition != self._logged:
            self._logged = condition
            level = logging.INFO if condition <= Condition.COPYING else logging.WARNING
            facts = {"reason": reason} if reason else {}
            event(_LOG, level, f"registry copy: {ADVICE[condition] or 'current'}", **facts)

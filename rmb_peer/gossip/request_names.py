"""The resolution of the site names in `via` and `from` of programs' publications and subscriptions.

Their twin ids are stored too, so a restart needs no lookup.
"""

import asyncio
from collections.abc import Container, Sequence
from typing import NamedTuple

from rmb_peer.protocol.errors import RmbError
from rmb_peer.queues.codec.topic_messages import InvalidTopicRequest, NewPublication, Subscription
from rmb_peer.registry.site_names import SiteNames

WAIT_S_MAX = 3.0
"""Seconds for which a request waits for its names. Later requests wait behind it, so the limit is short."""


class NamedAuthors(NamedTuple):
    """A subscription's `from` as the program wrote it. Each name stands for the site that has it now."""

    sites: Sequence[int | str]
    names: SiteNames

    def include(self, author: int, resolved: Container[int]) -> bool:
        """Return whether they include a publisher. The stored ids, `resolved`, apply if a name is not pinned."""
        names = self.names
        return author in self.sites or any(
            author == names.current_id(name) if names.peek_id(name) or names.pinned_id(name) else author in resolved
            for name in self.sites
            if isinstance(name, str)
        )


async def resolved_publication(new: NewPublication, names: SiteNames | None) -> NewPublication:
    """Return the publication with twin ids in place of site names, or raise `InvalidTopicRequest`."""
    if not new.via_names:
        return new
    via = await _ids(new.via_names, names, new, new.reply_to)
    return new._replace(via=(*new.via, *via), via_names=())


async def resolved_subscription(wants: Subscription, names: SiteNames | None) -> Subscription:
    """Return the subscription with twin ids in place of site names, or raise `InvalidTopicRequest`."""
    if wants.lives_s == 0 or not (wants.via_names or wants.author_names):  # unsubscribing needs no names
        return wants
    via = await _ids(wants.via_names, names, wants, wants.list_name)
    authors = await _ids(wants.author_names, names, wants, wants.list_name)
    return wants._replace(via=(*wants.via, *via), authors=wants.authors.union(authors), via_names=(), author_names=())


async def _ids(
    wanted: tuple[str, ...], names: SiteNames | None, request: NewPublication | Subscription, reply_to: str | None
) -> list[int]:
    reason = "this gateway does not resolve site names: use twin ids"
    try:
        if names is not None:
            async with asyncio.timeout(WAIT_S_MAX):
                return await asyncio.gather(*(_id(name, names) for name in wanted))
    except RmbError as error:
        reason = str(error)
    except TimeoutError:
        reason = f"the registry did not resolve the site names within {WAIT_S_MAX:g} seconds: try again"
    raise InvalidTopicRequest(reason, request.topic, reply_to, request.reference)


async def _id(name: str, names: SiteNames) -> int:
    return names.peek_id(name) or await names.resolve(name)

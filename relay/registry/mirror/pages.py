"""Reads pages from another relay's registry. Any function may raise `RegistryUnavailable`."""

import asyncio
from http import HTTPStatus
from typing import Any

from rmb_peer.registry.change_feed import RECORD_BYTES_MAX
from rmb_peer.registry.errors import NotAdmitted, RegistryUnavailable
from rmb_peer.registry.http import JsonClient

PAGE = 500

RATE_PAUSE_S = 5.0

_PAGE_BYTES_MAX = PAGE * RECORD_BYTES_MAX + 2 * 1024 * 1024  # with names, and exclusions or directory entries


async def read_page(registry: JsonClient, path: str, **query: int | str) -> dict[str, Any]:
    """Return the body of a GET; empty if the registry has no such entry or route. Wait out its rate limit."""
    texts = {name: str(value) for name, value in query.items()}
    while True:
        reply = await registry.request(
            "GET", path, query=texts, answer_bytes_max=_PAGE_BYTES_MAX, held_back_s=int(query.get("wait", 0))
        )
        if reply.status != HTTPStatus.TOO_MANY_REQUESTS:
            break
        await asyncio.sleep(RATE_PAUSE_S)
    if reply.status == HTTPStatus.OK and isinstance(reply.body, dict):
        return reply.body
    if reply.status == HTTPStatus.NOT_FOUND and reply.error is not None:
        return {}
    kind = NotAdmitted if reply.status == HTTPStatus.UNAUTHORIZED else RegistryUnavailable
    raise kind(f"{registry.base} answered {reply.status}: {reply.error or 'no registry seems to be there'}")


async def read_twins(registry: JsonClient, after: int) -> tuple[dict[str, Any], int | None]:
    """Return the page of twins after an id, with their names, and its last id; `None` for the last page."""
    page = await read_page(registry, "/twins", after=after, limit=PAGE, copy=1)
    following = page.get("next")
    if "twins" not in page or not (following is None or (type(following) is int and following > after)):
        raise RegistryUnavailable(f"{registry.base} does not list its twins")
    return page, following


def position_in(page: dict[str, Any], registry: JsonClient) -> tuple[str, int]:
    """Return the name of the change feed and the next change number in a page from `registry`."""
    feed = page.get("feed")
    following = page.get("next")
    if not (feed and isinstance(feed, str) and type(following) is int):
        raise RegistryUnavailable(f"{registry.base} offers no changes of twins")
    return feed, following


def list_in(page: dict[str, Any], field: str, registry: JsonClient) -> list[Any]:
    """Return a list in a page from `registry`; empty if the page lacks the field."""
    if not isinstance(values := page.get(field, []), list):
        raise RegistryUnavailable(f"{registry.base} sent `{field}` that are not a list")
    return values

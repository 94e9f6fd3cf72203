"""Pushes the responses to the queries in `msgbus.system.where`. Their readers may have gone."""

from rmb_peer.queues.database.retrying_store import RetryingStore
from rmb_peer.queues.scripts import lua

UNREAD_MAX = 100
UNREAD_S = 600
"""The responses that one list keeps, and for how long a list that the gateway has created stays."""

_RESPOND = lua("query_response.lua", UNREAD_S=UNREAD_S, UNREAD_MAX=UNREAD_MAX)


async def push_response(store: RetryingStore, reply_list: str, response: bytes) -> None:
    """Push a response, unless the list is full or has another type."""
    await store.call(("EVAL", _RESPOND, 1, reply_list, response))

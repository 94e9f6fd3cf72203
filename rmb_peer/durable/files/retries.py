"""A received request that an operator has retried is owed no report. Its file stays until its worker has responded."""

from collections.abc import Sequence

from rmb_peer.queues.database.retrying_store import RetryingStore
from rmb_peer.queues.keys import FILE_RETRIES_PREFIX

_END = """
for _, key in ipairs(KEYS) do
  if redis.call("EXISTS", key) == 1 and redis.call("DECR", key) <= 0 then redis.call("DEL", key) end
end
"""


async def end_retries(store: RetryingStore, names: Sequence[str]) -> None:
    """Note that these requests, each `<twin> <uid>`, have got a response or are cancelled."""
    if names:
        await store.call(("EVAL", _END, len(names), *(FILE_RETRIES_PREFIX + name for name in names)))

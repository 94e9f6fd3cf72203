"""A database of the worker's Valkey for each gateway of a test."""

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

from redis import Redis

from rmb_peer.queues import keys
from rmb_peer.queues.base import DeadLetter

_NUMBERS = range(1, 16)  # 0 is for tests that use the server directly
_INPUT_LISTS = (keys.LOCAL_REQUESTS, keys.TAKING_REQUESTS, keys.LOCAL_REPLIES, keys.TAKING_REPLIES)
_supplies: list[Iterator["Database"]] = []


class Database:
    """A gateway's data in Redis. The calls block, so no task of the gateway runs between two of them."""

    def __init__(self, url: str, redis: Redis) -> None:
        self.url = url
        self.redis = redis

    def push(self, list_name: str, *values: bytes) -> None:
        self.redis.lpush(list_name, *values)

    def pop_oldest(self, list_name: str) -> bytes | None:
        return self.redis.rpop(list_name)

    def entries(self, list_name: str) -> list[bytes]:
        """The entries of a list, newest first."""
        return self.redis.lrange(list_name, 0, -1)

    @property
    def outbox(self) -> dict[str, dict[bytes, bytes]]:
        """The fields of each outbox entry, by its id."""
        return {entry.decode(): fields for entry, fields in self.redis.xrange(keys.OUTBOX)}

    @property
    def dead(self) -> list[DeadLetter]:
        """The dead letters, oldest first."""
        return [_letter(fields) for _, fields in self.redis.xrange(keys.DEAD)]

    def has_input_after(self, entry: str) -> bool:
        """Whether a message of a local program is still in a list, or follows `entry` in the outbox."""
        transaction = self.redis.pipeline()
        transaction.exists(*_INPUT_LISTS)
        transaction.xrange(keys.OUTBOX, f"({entry}", count=1)
        return any(transaction.execute())


def _letter(fields: dict[bytes, bytes]) -> DeadLetter:
    kind, reason, uid, list_name = (fields.get(name, b"").decode() for name in (b"kind", b"reason", b"uid", b"list"))
    return DeadLetter(kind, fields[b"raw"], reason, uid, list_name)


def new_database() -> Database:
    """An empty database that lasts until the test ends."""
    assert _supplies, "import `running_node` or `two_nodes` in the test's module; see tests/conftest.py"
    database = next(_supplies[-1], None)
    assert database is not None, f"a test can have {len(_NUMBERS)} databases"
    return database


@contextmanager
def databases_of(server_url: str) -> Iterator[None]:
    """Let `new_database` use this server until the block ends."""

    def emptied(number: int) -> Database:
        url = f"{server_url}/{number}"
        redis = stack.enter_context(Redis.from_url(url, socket_timeout=None))
        redis.flushdb()
        stack.callback(redis.flushdb)
        return Database(url, redis)

    with ExitStack() as stack:
        _supplies.append(map(emptied, _NUMBERS))
        stack.callback(_supplies.pop)
        yield

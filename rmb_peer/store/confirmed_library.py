"""Connections for redis-py's asyncio clients that hold back replies until the server's replicas have confirmed."""

from collections.abc import Iterable, Sequence
from functools import cache
from typing import Any

from hiredis import Reader
from redis import exceptions
from redis.asyncio.connection import AbstractConnection

from rmb_peer.store.address import Command
from rmb_peer.store.replicas import Confirmation, in_doubt

_WITHOUT_DATA = frozenset(
    b"AUTH CLIENT COMMAND CONFIG HELLO INFO PING SCRIPT SELECT TIME "
    b"SUBSCRIBE PSUBSCRIBE SSUBSCRIBE UNSUBSCRIBE PUNSUBSCRIBE SUNSUBSCRIBE".split()
)
"""Commands that need no confirmation, because they neither read nor write keys."""


class _Confirmed(AbstractConnection):
    """A mixin that confirms before it returns the last reply to a command or pipeline; see `ConfirmedConnection`.

    Attributes:
        replicas: how many replicas must confirm.
        server: the name of the server, for the log.
    """

    replicas: int
    server: str
    _confirmation: Confirmation | None = None  # set once this socket has confirmed
    _unread = 0  # replies until the next confirmation
    _is_pipeline = False

    async def disconnect(self, *arguments: Any, **options: Any) -> None:
        self._confirmation = None
        self._unread = 0
        await super().disconnect(*arguments, **options)

    async def send_packed_command(self, command: Any, check_health: bool = True) -> None:
        pieces = [command] if isinstance(command, bytes) else list(command)
        names = _names(pieces)
        has_data = not _WITHOUT_DATA.issuperset(names)
        if self._confirmation is None and has_data:
            await self.connect()  # type: ignore[no-untyped-call]
            # see `watched`
            primary = getattr(self, "primary", None)
            place = getattr(self, "_place", None)
            confirmation = Confirmation(
                self.replicas, self._send_unconfirmed, self.server, primary=primary, place=place
            )
            await self._confirm(confirmation)
            self._confirmation = confirmation
        await super().send_packed_command(pieces, check_health)
        self._unread = len(names) * has_data
        self._is_pipeline = len(names) > 1

    async def read_response(self, *arguments: Any, **options: Any) -> Any:
        try:
            reply = await super().read_response(*arguments, **options)
        except exceptions.ResponseError:
            await self._count_reply(confirm=self._is_pipeline)
            raise
        await self._count_reply(confirm=True)
        return reply

    async def _count_reply(self, *, confirm: bool) -> None:
        if not self._unread:
            return
        self._unread -= 1
        if confirm and not self._unread and self._confirmation is not None:
            try:
                await self._confirm(self._confirmation)
            except exceptions.RedisError as error:
                raise in_doubt(error) from None

    async def _confirm(self, confirmation: Confirmation) -> None:
        try:
            await confirmation.confirm()
        except BaseException:
            await self.disconnect(nowait=True)
            raise

    async def _send_unconfirmed(self, commands: Sequence[Command]) -> list[Any]:
        await super().send_packed_command(self.pack_commands(commands), check_health=False)
        replies = []
        for _ in commands:
            try:
                replies.append(await super().read_response())
            except exceptions.ResponseError as error:
                replies.append(error)
        return replies


@cache
def confirmed(kind: type[AbstractConnection], replicas: int, server: str) -> type[Any]:
    """Return a subclass of a redis-py connection class that waits for `replicas` replicas; for 0, the class itself."""
    return type(kind.__name__, (_Confirmed, kind), {"replicas": replicas, "server": server}) if replicas else kind


def _names(pieces: Iterable[bytes]) -> list[bytes]:
    """Return the names of RESP-encoded commands."""
    reader = Reader()
    names = []
    for piece in pieces:
        reader.feed(piece)
        while command := reader.gets():
            names.append(command[0].upper())
    return names

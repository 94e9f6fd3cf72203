"""One connection of an application: checks its password, then passes bytes to and from Redis as its user."""

import asyncio
import hmac
from collections.abc import Callable, Iterable
from contextlib import suppress

from rmb_peer.apps.command_filter import CommandFilter, Greeting, read_greeting
from rmb_peer.apps.logins import Login, digest_of
from rmb_peer.apps.rights import acl_rules
from rmb_peer.runtime.tasks import end_tasks

LOGIN_S_MAX = 30.0
LOGIN_COMMANDS_MAX = 64
"""Limits on a connection that has not logged in."""

READ_BYTES = 64 * 1024

_NOAUTH = b"-NOAUTH Authentication required. Use the URL from `rmb-peer app add`.\r\n"
_WRONGPASS = b"-WRONGPASS invalid username-password pair for this address: see `rmb-peer app list`\r\n"


class Rejected(Exception):
    """The connection ends, for the reason in the message."""


class Session:
    """An accepted connection.

    Attributes:
        login: set once the password has been checked.
    """

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.login: Login | None = None
        self._reader = reader
        self._writer = writer
        self._filter = CommandFilter()
        self._to_redis: asyncio.StreamWriter | None = None
        self._failure = ""

    def abort(self) -> None:
        """End the connection at once. `run` then returns."""
        for writer in (self._writer, self._to_redis):
            if writer is not None:
                writer.transport.abort()

    async def run(self, redis_socket: str, logins: Callable[[], Iterable[Login]], admit: Callable[[], None]) -> str:
        """Serve the connection until it ends. Return why it was rejected, or an empty string.

        `logins` returns those that are valid here and now. `admit` is called at the login, and may raise `Rejected`.
        """
        try:
            async with asyncio.timeout(LOGIN_S_MAX):
                self.login, greeting = await self._log_in(logins)
                admit()
                replies, self._to_redis = await asyncio.open_unix_connection(redis_socket)
                await _become(self.login, greeting.credentials[-1], replies, self._to_redis)
            self._failure = ""
            self._filter.holds_all = False
            self._to_redis.write(_harmless(greeting, self.login))
            sending = asyncio.create_task(self._pass_commands(self.login, self._to_redis))
            try:
                while data := await replies.read(READ_BYTES):
                    await _send(self._writer, data)
            finally:
                await end_tasks([sending])
            if self._failure:
                raise Rejected(self._failure)
        except Rejected as error:
            self._failure = str(error)
            if not self._writer.is_closing():
                self._writer.write(f"-ERR {error}\r\n".encode())
        except (OSError, EOFError):
            pass  # one side has gone, and the other sees its connection close
        finally:
            self._writer.close()
            if self._to_redis is not None:
                self._to_redis.transport.abort()
        return self._failure

    async def _next(self) -> bytes | list[bytes]:
        try:
            while not (piece := self._filter.take()):
                if not (data := await self._reader.read(READ_BYTES)):
                    raise EOFError
                self._filter.feed(data)
        except ValueError as error:
            raise Rejected(f"Protocol error: {error}") from None
        return piece

    async def _log_in(self, logins: Callable[[], Iterable[Login]]) -> tuple[Login, Greeting]:
        for _ in range(LOGIN_COMMANDS_MAX):
            words = await self._next()
            assert isinstance(words, list)
            if (greeting := read_greeting(words)) is None or not greeting.credentials:
                self._failure = self._failure or "no password"
                await _send(self._writer, _NOAUTH)
            elif login := next((one for one in logins() if _proves(greeting.credentials, one)), None):
                return login, greeting
            else:
                self._failure = "wrong user or password"
                await _send(self._writer, _WRONGPASS)
        raise Rejected(self._failure)

    async def _pass_commands(self, login: Login, to_redis: asyncio.StreamWriter) -> None:
        with suppress(OSError, EOFError):
            try:
                while not self._writer.is_closing():
                    piece = await self._next()
                    await _send(to_redis, piece if isinstance(piece, bytes) else _harmless(read_greeting(piece), login))
            except Rejected as error:
                self._failure = str(error)
        if not to_redis.is_closing():
            with suppress(OSError):
                to_redis.write_eof()  # Redis runs what it has got, ends a blocking pop, and closes


async def _become(login: Login, password: bytes, replies: asyncio.StreamReader, to_redis: asyncio.StreamWriter) -> None:
    """Give a new connection the login's rights. The user is created each time: Redis forgets it at a restart."""
    create = map(str.encode, ("ACL", "SETUSER", login.user, *acl_rules(login.digest)))
    await _send(to_redis, _packed(*create) + _packed(b"AUTH", login.user.encode(), password))
    for _ in range(2):
        if (reply := await replies.readuntil(b"\r\n")) != b"+OK\r\n":
            raise Rejected(f"Redis did not accept the login: {reply[1:-2].decode(errors='replace')}")


def _proves(credentials: list[bytes], login: Login) -> bool:
    *user, password = credentials
    is_right = hmac.compare_digest(digest_of(password).encode(), login.digest.encode())
    return is_right and user in ([], [login.user.encode()])


def _harmless(greeting: Greeting | None, login: Login) -> bytes:
    """Return what to send for a held command. An error must come from Redis too, to keep the replies in order."""
    if greeting is None or (greeting.credentials and not _proves(greeting.credentials, login)):
        return _packed(b"AUTH", login.user.encode(), b"")
    return _packed(*(greeting.hello or (b"AUTH", login.user.encode(), greeting.credentials[-1])))


def _packed(*words: bytes) -> bytes:
    return b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%b\r\n" % (len(word), word) for word in words)


async def _send(writer: asyncio.StreamWriter, data: bytes) -> None:
    if writer.is_closing():  # uvloop would raise RuntimeError
        raise EOFError
    writer.write(data)
    await writer.drain()

"""One connection of an application: checks its password, then passes bytes to and from Redis as its user."""

import socket
import time
from selectors import BaseSelector

from rmb_peer.apps.command_filter import CommandFilter, read_greeting
from rmb_peer.apps.ends import End
from rmb_peer.apps.passwords import Account
from rmb_peer.store.errors import StoreCause, store_cause

LOGIN_S_MAX = 30.0
LOGIN_COMMANDS_MAX = 64
"""Limits on a connection that has not logged in."""

_NOAUTH = b"-NOAUTH Authentication required. Use the URL from `rmb-peer app add`.\r\n"
_WRONGPASS = b"-WRONGPASS invalid username-password pair for this address: see `rmb-peer app list`\r\n"
_NO_RESET = b"RESET is not available with a login: open a new connection"
"""Redis quotes this in its error about an unknown command."""


class Sessions:
    """What the connections of a forwarder share.

    Attributes:
        strangers: those that have not logged in, oldest first, each with its deadline.
        admitted: the others, each with its account.
        created: the accounts whose Redis user was created lately.
        rejected: by address, the number of rejected connections and the last reason.
        refused: by address, the last reason for a rejection that was not the application's fault.
    """

    def __init__(self, selector: BaseSelector, redis_socket: str) -> None:
        self.selector = selector
        self.redis_socket = redis_socket
        self.accounts: list[Account] = []
        self.admitted_max = 0
        self.strangers: dict[Session, float] = {}
        self.admitted: dict[Session, Account] = {}
        self.created: set[Account] = set()
        self.rejected: dict[str, tuple[int, str]] = {}
        self.refused: dict[str, str] = {}


class Session:
    """An accepted connection. It is in `sessions` until it ends."""

    _account: Account
    _greeting: list[bytes]
    _password: bytes
    _redis: End

    def __init__(self, sessions: Sessions, address: str, connection: socket.socket) -> None:
        self._all = sessions
        self._address = address
        self._client = End(sessions.selector, connection, self._log_in)
        self._filter = CommandFilter()
        self._attempts = 0
        self._failure = ""
        self._creates_user = False
        self._replies = b""
        sessions.strangers[self] = time.monotonic() + LOGIN_S_MAX

    def close(self, reason: str = "") -> None:
        """End the connection at once. With a reason, or after a failure, it counts as rejected."""
        self._client.close()
        self._all.strangers.pop(self, None)
        if self._all.admitted.pop(self, None):
            self._redis.close()
        if reason := reason or self._failure:
            count, _ = self._all.rejected.get(self._address, (0, ""))
            self._all.rejected[self._address] = (count + 1, reason)

    def _reject(self, reason: str) -> None:
        self._client.send(f"-ERR {reason}\r\n".encode())
        self.close(reason)

    def _refuse(self, reason: str, detail: str = "") -> None:
        self._all.refused[self._address] = reason + detail
        self._reject(reason)

    def _log_in(self, data: bytes) -> None:
        if not data:
            self.close()
            return
        self._filter.feed(data)
        try:
            while self in self._all.strangers and (words := self._filter.take()):
                assert isinstance(words, list)
                self._attempt(words)
            self._filter.feed(b"")  # frees the bytes that were taken, since thousands may wait to log in
        except ValueError as error:
            self._reject(f"Protocol error: {error}")

    def _attempt(self, words: list[bytes]) -> None:
        accounts = (one for one in self._all.accounts if one.address == self._address)
        if (greeting := read_greeting(words)) is None or not greeting.credentials:
            self._failure = self._failure or "no password"
            self._client.send(_NOAUTH)
        elif account := next((one for one in accounts if one.accepts(greeting.credentials)), None):
            self._failure = ""
            self._account = account
            self._greeting = words
            self._password = greeting.credentials[-1]
            self._admit()
            return
        else:
            self._failure = "wrong user or password"
            self._client.send(_WRONGPASS)
        self._attempts += 1
        if self._attempts >= LOGIN_COMMANDS_MAX:
            self._reject(self._failure)

    def _admit(self) -> None:
        if len(self._all.admitted) >= self._all.admitted_max:
            detail = f" ({self._all.admitted_max}): use smaller pools, or check the gateway's limit of open files"
            self._refuse("max number of clients reached", detail)
            return
        try:
            with socket.socket(socket.AF_UNIX) as connection:
                connection.connect(self._all.redis_socket)  # blocks only while Redis serves nobody
                self._redis = End(self._all.selector, connection.dup(), self._confirm)
        except OSError:  # the gateway reports a Redis outage
            self.close()
            return
        del self._all.strangers[self]
        self._all.admitted[self] = self._account
        self._client.set_reading(False)
        self._client.other = self._redis
        self._redis.other = self._client
        self._become(creates_user=self._account not in self._all.created)

    def _become(self, *, creates_user: bool) -> None:
        """Ask Redis to give the connection the account's rights."""
        self._creates_user = creates_user
        self._replies = b""
        user = self._account.user.encode()
        if creates_user:
            self._redis.send(_packed(b"ACL", b"SETUSER", user, *self._account.rules.encode().split()))
        self._redis.send(_packed(b"AUTH", user, self._password))

    def _confirm(self, data: bytes) -> None:
        """Read the replies to `_become`. Until they are all OK, the connection has the default user's rights."""
        self._replies += data
        *replies, _ = self._replies.split(b"\r\n")
        error = next((reply for reply in replies if reply != b"+OK"), b"")
        reason = error[1:].decode(errors="replace")
        if not data:
            self.close()
        elif store_cause(reason) is StoreCause.WRONG_PASSWORD and not self._creates_user:
            self._become(creates_user=True)  # Redis forgets its users at a restart
        elif error:
            self._refuse(f"Redis did not accept the login: {reason}")
        elif replies == [b"+OK"] * (2 if self._creates_user else 1):
            self._all.created.add(self._account)
            self._filter.holds_all = False
            self._redis.receive = self._from_redis
            self._client.receive = self._from_client
            self._client.set_reading(True)
            self._redis.send(_harmless(self._greeting, self._account))
            self._pass_commands()

    def _from_redis(self, data: bytes) -> None:
        if data:
            self._client.send(data)
        elif self._failure:
            self._reject(self._failure)
        else:
            self.close()

    def _from_client(self, data: bytes) -> None:
        if data:
            self._filter.feed(data)
            self._pass_commands()
        else:
            self._end_commands()

    def _pass_commands(self) -> None:
        try:
            while piece := self._filter.take():
                self._redis.send(piece if isinstance(piece, bytes) else _harmless(piece, self._account))
        except ValueError as error:
            self._failure = f"Protocol error: {error}"
            self._end_commands()

    def _end_commands(self) -> None:
        self._client.set_reading(False)
        self._redis.finish()  # Redis runs what it has got, ends a blocking pop, and closes


def _harmless(words: list[bytes], account: Account) -> bytes:
    """Return what to send for a held command. An error must come from Redis too, to keep the replies in order."""
    if words[0].upper() == b"RESET":
        return _packed(_NO_RESET)
    greeting = read_greeting(words)
    if greeting is None or (greeting.credentials and not account.accepts(greeting.credentials)):
        return _packed(b"AUTH", account.user.encode(), b"")
    return _packed(*(greeting.hello or (b"AUTH", account.user.encode(), greeting.credentials[-1])))


def _packed(*words: bytes) -> bytes:
    return b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%b\r\n" % (len(word), word) for word in words)

"""`rmb-peer app`: adds, lists and removes the logins with which applications use the gateway's Redis."""

import argparse
import asyncio
import grp
import ipaddress
import os
import re
import secrets
from collections import Counter
from collections.abc import Collection, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any
from urllib.parse import parse_qsl, urlencode

import orjson
from redis.connection import parse_url

from rmb_peer.apps.listening import listen, remove_unused
from rmb_peer.apps.logins import APPLIED, CHANGED, LOGINS, USER_PREFIX, Login, read_logins
from rmb_peer.apps.passwords import digest_of
from rmb_peer.apps.rights import OF_A_RELAY, UNCHECKED_BY_OLD_SERVERS, acl_rules
from rmb_peer.commands.backup import add_place_flags, place_of
from rmb_peer.commands.shared.command_line import EXIT_FAILED, EXIT_OK, add_action, complain, make_parser
from rmb_peer.commands.shared.store import print_json
from rmb_peer.embedded.backup_commands import with_embedded
from rmb_peer.embedded.folder import EmbeddedServerFailed
from rmb_peer.embedded.valkey import STORE_FOLDER
from rmb_peer.runtime.configuration.settings import flag_type, path_type
from rmb_peer.runtime.configuration.site_files import advice_on_site_above
from rmb_peer.runtime.display.printable import printable
from rmb_peer.runtime.display.tables import print_table
from rmb_peer.runtime.files.secret_output import add_output_flag, print_secret, redirected_file
from rmb_peer.runtime.network.address import address_text, parse_address
from rmb_peer.runtime.network.ports import free_port
from rmb_peer.runtime.network.unix_socket import SOCKET_PATH_BYTES_MAX
from rmb_peer.store.library import AWAY, open_synchronous_redis
from rmb_peer.store.url import normal_url, public_url, socket_url, split_primary

PROG = "rmb-peer app"
APPLY_S_MAX = 15.0
_LOOPBACK = "127.0.0.1"

_EPILOG = """\
examples:
  rmb-peer app add shop --output shop.url                   for any user of this machine who has the URL
  rmb-peer app add till --listen 0.0.0.0:6380               also for containers and other hosts
  rmb-peer app list
  rmb-peer app remove shop

`add` prints only the URL, or writes it to the --output file, and cannot show it again. For a Redis that is not
embedded, it also prints the ACL command that you must run there.

exit codes:
  0  done
  1  failed; the last line gives the reason
  2  wrong usage
"""


def build_parser() -> argparse.ArgumentParser:
    """Build the argument parser of `rmb-peer app`."""
    parser = make_parser(PROG, "Manage the logins with which applications use the gateway's Redis.", _EPILOG)
    actions = parser.add_subparsers(dest="action", required=True, metavar="ACTION")
    add = add_action(actions, "add", "create a login, and print its Redis URL", _EPILOG)
    listing = add_action(actions, "list", "list the logins and their connections", _EPILOG)
    remove = add_action(actions, "remove", "revoke a login, and end its connections", _EPILOG)
    for action in (add, remove):
        action.add_argument("name", type=flag_type(_name), metavar="NAME", help="the application's name")
    place = add.add_mutually_exclusive_group()
    text = "where to listen (default: 127.0.0.1, on the port of the other logins or a free one)"
    place.add_argument("--listen", type=flag_type(_address), metavar="[IP:]PORT", help=text)
    place.add_argument("--socket", type=path_type, metavar="PATH", help="listen on this Unix socket instead")
    add.add_argument("--group", type=flag_type(_group), help="name or id of the Unix group that may use the socket")
    add_output_flag(add, "the URL")
    listing.add_argument("--json", action="store_true", help="print only JSON on standard output")
    for action in (add, listing, remove):
        add_place_flags(action)
    return parser


def main(argv: list[str]) -> int:
    """Run `rmb-peer app` and return its exit code; the help lists the codes."""
    parser = build_parser()
    arguments = parser.parse_args(argv)
    if arguments.action == "add" and (arguments.socket is None) != (arguments.group is None):
        parser.error("--socket and --group must be given together")
    url, data = place_of(arguments)
    work = {"add": _add, "list": _list, "remove": _remove}[arguments.action]
    try:
        if url is not None:
            _external(url, arguments)
        elif (arguments.data or not data.is_absolute()) and not (data / STORE_FOLDER).is_dir():
            raise ValueError(f"no Redis data in {data}: start the gateway once, or give its directory with --data")
        else:
            asyncio.run(with_embedded(data, lambda redis, is_alone: work(redis, arguments, data, is_alone)))
    except (ValueError, EmbeddedServerFailed, *AWAY) as error:
        complain(PROG, printable(str(error)))
        return EXIT_FAILED
    return EXIT_OK


def _add(redis: Any, arguments: argparse.Namespace, data: Path, is_alone: bool) -> None:
    if redis.hexists(LOGINS, arguments.name) and (file := redirected_file()) and not file.st_size:
        complain(PROG, "if `>` has emptied the file with its URL, that is lost; --output replaces no file")
    address = _choose_address(redis, arguments)
    with new_login(redis, arguments.name, address, arguments.group, data, is_alone=is_alone) as url:
        print_secret(PROG, url, arguments.output)
    if arguments.group is None and not (host := ipaddress.ip_address(parse_address(address)[0])).is_loopback:
        advice = f"; elsewhere, replace {_LOOPBACK} by this host's name" if host.is_unspecified else ""
        complain(PROG, f"{address} has no TLS, so use it only on a network that you trust{advice}")


@contextmanager
def new_login(redis: Any, name: str, address: str, group: int | None, data: Path, *, is_alone: bool) -> Iterator[str]:
    """Create a login in the embedded Redis of `data`, and yield its URL. If the block fails, the login is removed.

    `is_alone` means that the gateway is not running.

    Raises:
        ValueError: the name is taken, or the login does not work.
    """
    password = secrets.token_hex(24)
    login = Login(name, digest_of(password.encode()), address, group)
    url = _url(login, password)
    if not redis.hsetnx(LOGINS, name, login.encode()):
        raise ValueError(f"{name} exists: choose another name, or first run `{PROG} remove {name}`")
    try:
        if is_alone:
            _try_address(login, data)
            complain(PROG, "the gateway is not running: the URL works once it is")
        else:
            _try_login(login, url, _apply(redis))
        yield url
    except BaseException:
        redis.hdel(LOGINS, name)
        redis.publish(CHANGED, "")
        raise


def usual_address(redis: Any) -> str:
    """Return the loopback address of the other logins, or else one with a free port."""
    usual = (one.address for one in read_logins(redis.hgetall(LOGINS)) if one.address.startswith(f"{_LOOPBACK}:"))
    return next(usual, None) or address_text(_LOOPBACK, free_port())


def _choose_address(redis: Any, arguments: argparse.Namespace) -> str:
    if arguments.socket is None:
        return arguments.listen or usual_address(redis)
    path = str(arguments.socket.absolute())
    if len(os.fsencode(path)) > SOCKET_PATH_BYTES_MAX or not path.isprintable():
        raise ValueError(f"a socket's path must be printable text of at most {SOCKET_PATH_BYTES_MAX} bytes")
    if any(one.address == path and one.group != arguments.group for one in read_logins(redis.hgetall(LOGINS))):
        raise ValueError(f"{path} is for another group: choose another path")
    return path


def _url(login: Login, password: str) -> str:
    if login.group is not None:
        return _with_login(socket_url(Path(login.address)), login.user, password)
    host, port = parse_address(login.address)
    host = _LOOPBACK if ipaddress.ip_address(host).is_unspecified else host
    return _with_login(f"redis://{address_text(host, port)}", login.user, password)


def _with_login(url: str, user: str, password: str) -> str:
    return url.replace("://", f"://{user}:{password}@", 1)


def _try_address(login: Login, data: Path) -> None:
    try:
        listen(login.address, login.group, data).close()
    except OSError as error:
        raise ValueError(f"cannot listen on {login.address}: {error.strerror or error}") from None
    remove_unused(login.address, data)


def _try_login(login: Login, url: str, problems: dict[str, str] | None) -> None:
    if problems is None:
        raise ValueError("the gateway is starting: try again, or restart it")
    hint = "" if login.group is None else ". Under systemd, use a directory in /srv or /var/lib that it can write to"
    if login.address in problems:
        raise ValueError(f"the gateway cannot listen on {login.address}: {problems[login.address]}{hint}")
    try:
        with open_synchronous_redis(url, answer_s_max=APPLY_S_MAX) as redis:
            redis.ping()
    except AWAY as error:
        raise ValueError(f"the login does not work from here: {str(error).rstrip('.')}{hint}") from None


def _apply(redis: Any) -> dict[str, str] | None:
    """Wait until the gateway has applied the stored logins. Return its problems by address; `None` if none listens."""
    token = secrets.token_hex(8)
    with redis.pubsub() as replies:
        replies.subscribe(APPLIED + token)
        replies.get_message(timeout=APPLY_S_MAX)  # the confirmation
        if not redis.publish(CHANGED, token):
            return None
        if (reply := replies.get_message(timeout=APPLY_S_MAX)) is None:
            raise ValueError(f"the gateway has not confirmed the logins within {APPLY_S_MAX:g} s: see its log")
        return dict(orjson.loads(reply["data"]))


def _list(redis: Any, arguments: argparse.Namespace, _data: Path, _is_alone: bool) -> None:
    problems = _apply(redis)
    users = Counter(client.get("user") for client in redis.client_list())
    heads = ("name", "address", "group", "connections", "state")
    rows = []
    for one in read_logins(redis.hgetall(LOGINS)):
        state = "the gateway is not running" if problems is None else problems.get(one.address, "listening")
        rows.append((one.name, one.address, one.group, users[one.user], state))
    if arguments.json:
        print_json([dict(zip(heads, row, strict=True)) for row in rows])
    else:
        print_table(heads, [["" if cell is None else printable(str(cell)) for cell in row] for row in rows], {3})


def _remove(redis: Any, arguments: argparse.Namespace, _data: Path, _is_alone: bool) -> None:
    if not remove_login(redis, arguments.name):
        raise ValueError(f"there is no login {arguments.name}: see `{PROG} list`")
    print(f"removed {arguments.name}")


def remove_login(redis: Any, name: str) -> bool:
    """Revoke a login in the embedded Redis, and end its connections. Return whether it existed."""
    existed = bool(redis.hdel(LOGINS, name))
    _apply(redis)
    while redis.hdel(LOGINS, name):  # the gateway has written it back after a flush
        existed = True
        _apply(redis)
    if existed:
        redis.acl_deluser(USER_PREFIX + name)
    return existed


def _external(url: str, arguments: argparse.Namespace) -> None:
    """Say what the administrator of a Redis that is not embedded must run. Nothing connects to that server."""
    if arguments.is_redis_guessed:
        advice = "found no site: give its directory with --config, or your own Redis server with --redis"
        raise ValueError(". ".join(filter(None, [advice, advice_on_site_above()])))
    parts = parse_url(split_primary(url)[0])  # type: ignore[no-untyped-call]
    if parts.get("username", "").startswith(USER_PREFIX):
        raise ValueError("that Redis URL is an application's login: unset RMB_REDIS, and give the site with --config")
    there = f"{public_url(url)} is not a site's embedded Redis (for one, give --config or --data)"
    if arguments.action == "list":
        raise ValueError(f"{there}. Its logins begin with {USER_PREFIX} in the output of: ACL USERS")
    user = USER_PREFIX + arguments.name
    if arguments.action == "remove":
        raise ValueError(f"{there}. Run this on it and on each replica: ACL DELUSER {user}")
    if arguments.listen or arguments.socket:
        raise ValueError(f"{there}, so its own settings decide where it listens")
    print_secret(PROG, external_login(url, user, secrets.token_hex(24), ("db",), there), arguments.output)


def external_login(url: str, user: str, password: str, parameters: Collection[str], reason: str) -> str:
    """Return a login's URL for the external Redis at `url`, with these of its `parameters`.

    It prints `reason` and the command that the administrator must run there.
    """
    line = acl_command(url, user, digest_of(password.encode()))
    complain(PROG, f"{printable(reason)}. Run this on it and on each replica, then ACL SAVE or CONFIG REWRITE:\n{line}")
    kept = [pair for pair in parse_qsl(normal_url(url).partition("?")[2]) if pair[0] in parameters]
    return _with_login(public_url(url), user, password) + (f"?{urlencode(kept)}" if kept else "")


def acl_command(url: str, user: str, digest: str) -> str:
    """Return the command that creates an application's user on the external Redis at `url`."""
    database = parse_url(split_primary(url)[0]).get("db", 0)  # type: ignore[no-untyped-call]
    return " ".join(("ACL SETUSER", user, *acl_rules(digest, database, OF_A_RELAY), *UNCHECKED_BY_OLD_SERVERS))


def _name(text: str) -> str:
    if not re.fullmatch(r"[A-Za-z0-9][A-Za-z0-9_.-]{0,62}", text):
        raise ValueError("expected up to 63 letters, digits, dots, hyphens and underscores")
    return text


def _address(text: str) -> str:
    with suppress(ValueError):
        host, port = parse_address(text if ":" in text else f":{text}")
        if port:
            return address_text(_LOOPBACK if host in ("", "localhost") else str(ipaddress.ip_address(host)), port)
    raise ValueError("expected a port from 1 to 65535, or an IP address and a port, such as 172.17.0.1:6380")


def _group(text: str) -> int:
    try:
        return int(text) if re.fullmatch("[0-9]{1,9}", text) else grp.getgrnam(text).gr_gid
    except KeyError:
        raise ValueError("this machine has no such group: give its numeric id") from None

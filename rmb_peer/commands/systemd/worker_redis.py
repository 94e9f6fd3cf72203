"""Gives a worker's service its site's `RMB_REDIS`. For another user that is a login, which ends with the service."""

import asyncio
import json
import os
import re
import secrets
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from rmb_peer.apps.logins import LOGINS, USER_PREFIX, read_logins
from rmb_peer.apps.passwords import digest_of
from rmb_peer.commands import app
from rmb_peer.commands.shared.command_line import complain
from rmb_peer.commands.shared.unit_file import Unit, check_word
from rmb_peer.commands.systemd.manager import CannotServe, Manager, account_of, rights_of
from rmb_peer.embedded.backup_commands import with_embedded
from rmb_peer.embedded.folder import EmbeddedServerFailed
from rmb_peer.embedded.valkey import STORE_FOLDER
from rmb_peer.protocol.errors import BadRequest
from rmb_peer.queues.database.redis_url import REDIS_VARIABLE
from rmb_peer.runtime.display.error_text import without_wire_prefix
from rmb_peer.runtime.display.printable import printable
from rmb_peer.sdk.site_redis import EmbeddedUrl, configured_redis
from rmb_peer.store.library import AWAY
from rmb_peer.store.url import normal_url, public_url

_FAILURES = (ValueError, EmbeddedServerFailed, *AWAY)
_URL = re.compile(rf"^{REDIS_VARIABLE}='(.*)'$", re.MULTILINE)
_PLACE = "# The login is stored in "


@contextmanager
def with_site_redis(unit: Unit, manager: Manager, *, creates: bool) -> Iterator[Unit]:
    """Yield `unit` with the URL of its site, if it is a worker's. The block installs it, or else only shows it.

    With `creates`, a missing login is created. Afterwards, the one that the service no longer has is revoked.

    Raises:
        CannotServe: the site's settings are invalid, or the login cannot be created.
    """
    previous = manager.variables(unit.name) if creates else None
    try:
        unit = _with_url(unit, manager, previous) if unit.is_foreign or unit.site else unit
    except (BadRequest, *_FAILURES) as error:
        raise CannotServe(f"cannot give the worker its site's Redis: {without_wire_prefix(str(error))}") from None
    try:
        yield unit
    finally:
        if previous is not None:
            for unused in {previous, unit.variables} - {manager.variables(unit.name)}:
                revoke_login(unused, unit.name)


def revoke_login(variables: str, service: str) -> None:
    """Revoke the login in the text of a service's variables, if it has one. If that fails, say how to do it."""
    name = _login_name(service)
    url = _url_in(variables)
    if urlsplit(url).username != USER_PREFIX + name:
        return
    if _PLACE not in variables:
        _warn(f"run this on {public_url(url)} and on each replica: ACL DELUSER {USER_PREFIX}{name}")
        return
    data = Path(json.loads(variables.partition(_PLACE)[2].splitlines()[0]))
    try:
        if not (data / STORE_FOLDER).is_dir():
            raise ValueError(f"no Redis data in {data}")
        asyncio.run(with_embedded(data, lambda redis, _: _is_stored(redis, url) and app.remove_login(redis, name)))
    except (OSError, *_FAILURES) as error:
        _warn(f"the worker's login may still work ({error}): run `{app.PROG} remove {name}` at its site")


def _with_url(unit: Unit, manager: Manager, previous: str | None) -> Unit:
    """Add the URL to a worker's unit. `previous` is the text of its present variables; None creates no login."""
    if manager.overrides(unit.name, REDIS_VARIABLE):
        _warn(f"a drop-in of {unit.name} sets {REDIS_VARIABLE}, which stays as it is")
        return unit
    if unit.site is None:
        _warn(f"found no site, so the worker gets no {REDIS_VARIABLE}: give the site's directory with --config")
        return unit
    if (url := configured_redis(unit.site)) is None:  # the gateway and the libraries have the same default
        return unit
    private = replace(unit, variables_file=manager.variables_file(unit.name))
    if not _needs_login(unit, unit.site, url):
        if _has_password(url):
            return replace(private, variables=_variables(url))
        return replace(unit, redis=normal_url(url))
    if isinstance(url, EmbeddedUrl) and not (manager.is_root and (url.data / STORE_FOLDER).is_dir()):
        remedy = "start the gateway once, and install again" if manager.is_root else "install it with sudo"
        _warn(f"the worker gets no {REDIS_VARIABLE}, because it needs a login at another user's site: {remedy}")
        return unit
    if previous is None:
        return private
    name = _login_name(unit.name)
    if not isinstance(url, EmbeddedUrl):
        return replace(private, variables=_variables(_external_login(url, name, _url_in(previous))))
    data = url.data.absolute()
    login = asyncio.run(with_embedded(data, partial(_embedded_login, name, data, _url_in(previous))))
    return replace(private, variables=f"{_PLACE}{json.dumps(str(data))}\n{_variables(login)}")


def _needs_login(unit: Unit, site: Path, url: str) -> bool:
    """Return whether the worker's user lacks the gateway's own access.

    A service has no capabilities, so not even root's can open the socket of another user's embedded Redis.
    """
    account = account_of(unit.user) if unit.user else None
    if isinstance(url, EmbeddedUrl):
        owner = (url.data if os.path.lexists(url.data) else site).stat().st_uid
        return owner != (account.pw_uid if account else os.geteuid())
    words = ["/bin/sh", "-c", 'test -r "$1"', "sh", str(site)]
    return _has_password(url) and subprocess.run(words, check=False, **rights_of(account)).returncode != 0  # noqa: S603


def _has_password(url: str) -> bool:
    return "@" in url or "password" in url.lower()


def _embedded_login(name: str, data: Path, previous: str, redis: Any, is_alone: bool) -> str:
    """Return the URL `previous` if it still works, and otherwise that of a new login."""
    if _is_stored(redis, previous):
        return previous
    app.remove_login(redis, name)  # its password is lost
    with app.new_login(redis, name, app.usual_address(redis), None, data, is_alone=is_alone) as url:
        return url


def _external_login(url: str, name: str, previous: str) -> str:
    """Return a login for a Redis that is not embedded, and print the command that makes it work."""
    user = USER_PREFIX + name
    parts = urlsplit(previous)
    is_same = parts.username == user and public_url(previous) == public_url(url)
    password = (is_same and parts.password) or secrets.token_hex(24)
    reason = f"the worker cannot connect until {public_url(url)} has its login"
    return app.external_login(url, user, password, ("db", "replicas", "ssl_ca_certs"), reason)


def _is_stored(redis: Any, url: str) -> bool:
    digest = digest_of((urlsplit(url).password or "").encode())
    return any(login.digest == digest for login in read_logins(redis.hgetall(LOGINS)))


def _login_name(service: str) -> str:
    return f"{service}.service"


def _variables(url: str) -> str:
    check_word(text := normal_url(url).replace("'", "%27"))
    return f"{REDIS_VARIABLE}='{text}'\n"


def _url_in(variables: str) -> str:
    return found[1] if (found := _URL.search(variables)) else ""


def _warn(text: str) -> None:
    complain("rmb-peer service", printable(text))

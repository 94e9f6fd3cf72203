"""Keeps a command from acting as another site, whose Redis database its own site's settings name.

The owner's commands pay for one read from Redis. Only an unknown key loads the gateway's modules and asks the registry.
"""

import asyncio
import os
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from itertools import product
from pathlib import Path
from typing import Any

from rmb_peer.commands.shared.secret import SECRET_BYTES_MAX, SECRET_VARIABLE
from rmb_peer.gateway.identity.database_owner import OWN_DATABASE, Owner, read_owner
from rmb_peer.protocol.errors import BadSecret, LocalError
from rmb_peer.protocol.identity import Identity
from rmb_peer.protocol.signatures import KEY_TYPES
from rmb_peer.protocol.ss58 import encode_account
from rmb_peer.runtime.configuration.setting_values import file_path, plain, secret_text, variable
from rmb_peer.runtime.configuration.site_files import read_config_file
from rmb_peer.runtime.files.directory_owner import reading_settings
from rmb_peer.runtime.files.text_file import read_text_file
from rmb_peer.store.library import AWAY, open_synchronous_redis
from rmb_peer.store.url import public_url

ANSWER_S_MAX = 3.0
"""Timeout for Redis, and for the registry."""


def foreign_database(url: str, site: Path) -> str:
    """Return a warning if the database at `url` may not be that of the site in the file `site`; else an empty string.

    Raises:
        ValueError: it certainly belongs to another site.
        BadRequest: the site's settings are invalid.
    """
    try:
        with open_synchronous_redis(url, answer_s_max=ANSWER_S_MAX) as redis, ThreadPoolExecutor(1) as thread:
            other, doubt = thread.submit(asyncio.run, _other_owner(redis, site)).result()  # the caller may run a loop
    except (*AWAY, ValueError):  # the command reports an unusable Redis, or waits for it
        return ""
    if other is None:
        return ""
    found = f"the Redis database {public_url(url)} of {site} belongs to {other}"
    if doubt:
        return f"warning: {found}, and does not know this site's key; {doubt}. Run `rmb-peer doctor`"
    raise ValueError(f"{found}. Nothing was done. {OWN_DATABASE}. To act as that site, name its database with --redis")


async def _other_owner(redis: Any, site: Path) -> tuple[str | None, str]:
    """Return the database's owner unless it is the site, and why the command may go on, if it may."""
    if (owner := await read_owner(partial(asyncio.to_thread, redis.execute_command))) is None:
        return None, ""
    settings = {name.replace("_", "-"): plain(str(value)) for name, value in read_config_file(site).items()}
    if owner.is_of_another_network(settings.get("registry")):
        return f"{owner.label} of another network", ""
    first = None
    for identity in _identities(settings):
        if encode_account(identity.account) in owner.accounts:
            return None, ""
        first = first or identity
    return (None, "") if first is None else await _ask_registry(redis, site, owner, first)


def _identities(settings: dict[str, str]) -> Iterator[Identity]:
    """Yield the identities that the site's gateway may have been started with, the likeliest first."""
    secrets = [variable(SECRET_VARIABLE) or ""]
    if name := settings.get("mnemonic-file"):
        try:
            with reading_settings():
                if not file_path(name).is_file():  # a pipe could block, and its content is for the gateway
                    return
                secrets.insert(0, read_text_file(file_path(name), SECRET_BYTES_MAX))
        except (OSError, ValueError):
            return
    stated = (variable("RMB_KEY_TYPE") or settings.get("key-type", "")).lower()
    for secret, key_type in product(secrets, sorted(KEY_TYPES, key=lambda one: one != stated)):
        with suppress(BadSecret):
            yield Identity.from_secret(secret_text(secret), key_type, os.urandom)


async def _ask_registry(redis: Any, site: Path, owner: Owner, identity: Identity) -> tuple[str | None, str]:
    from rmb_peer.commands.shared.registry_connection import site_registry
    from rmb_peer.gateway.configuration.config import load_site
    from rmb_peer.inspection.store_reader import StoreReader

    try:
        config = load_site(site)
        async with asyncio.timeout(ANSWER_S_MAX):
            other = await owner.unless_own(config, identity.account, partial(site_registry, config, identity))
    except (LocalError, OSError):
        return owner.label, "the registry has not said whose that key is"
    status = StoreReader(redis).status()  # a starting gateway may be this site's, with a changed mnemonic
    has_started = status["running"] and status["live"].get("state") != "starting"
    is_running = has_started and status["identity"].get("account") in owner.accounts
    return other, "" if is_running else "that twin's gateway is not running"

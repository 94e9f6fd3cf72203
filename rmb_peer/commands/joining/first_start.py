"""Joining without a person: a gateway that has an invitation and no site directory creates one before it runs.

The configuration file is written last, so its presence means that joining is complete. An interrupted start leaves at
most the mnemonic, with which the next start continues as the same twin.
"""

import fcntl
import logging
import math
import os
import signal
import sys
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from redis.exceptions import RedisError

from rmb_peer.commands.joining import INVITATION_VARIABLES, MNEMONIC, STORE
from rmb_peer.commands.joining.attempt import JoinFailed, accept_at_any, explained, retrying
from rmb_peer.commands.joining.directory import SiteDirectory
from rmb_peer.commands.joining.toml_edit import Value
from rmb_peer.commands.shared.command_line import EXIT_TIMEOUT
from rmb_peer.commands.shared.secret import SECRET_VARIABLE, read_secret
from rmb_peer.embedded.valkey import STORE_FOLDER
from rmb_peer.gateway.configuration.config import GatewayConfig, config_of, load_site
from rmb_peer.protocol.errors import BadRequest
from rmb_peer.protocol.invitation import MAIL_BYTES_MAX, Invitation, is_given_as_path, read_invitation
from rmb_peer.queues import keys
from rmb_peer.registry.persistent_cache import decode_twin
from rmb_peer.runtime.configuration.setting_values import variable
from rmb_peer.runtime.configuration.site_files import (
    CONFIG_NAME,
    DIRECTORY_DEFAULT,
    foreign_site,
    named_config,
    nearby_config,
)
from rmb_peer.runtime.files.directory_owner import as_owner
from rmb_peer.runtime.files.git_ignore import SITE, make_ignored_directory
from rmb_peer.runtime.files.text_file import TooLarge, read_mail
from rmb_peer.runtime.logs import event, get_logger, setup_logging
from rmb_peer.runtime.network.relay_trust import BY_CA
from rmb_peer.store.connection import ANSWER_S_MAX
from rmb_peer.store.errors import reason_of
from rmb_peer.store.library import open_synchronous_redis
from rmb_peer.store.url import is_embedded, public_url

_KEPT = ("key_type", "data", "ca_file")
"""Settings that joining and the site's other commands need too, so they go into the configuration file."""

_LOG = get_logger("join")


def joined_site(flags: Mapping[str, Any], environment: Mapping[str, str], mnemonic: str | None) -> Path:
    """Return the configuration file of the gateway's site. If there is none, join first, waiting for the relay.

    Args:
        flags: the gateway's flags, without the mnemonic.
        environment: its settings from environment variables.
        mnemonic: the value of `--mnemonic`.

    Raises:
        JoinFailed: a setting or the invitation is unusable, or the relay rejects the site.
    """
    named = named_config(flags.get("config"))
    folder = (named or DIRECTORY_DEFAULT).absolute()
    folder = folder.parent if folder.name == CONFIG_NAME else folder
    given = {name: value for name, value in flags.items() if name != "config"}
    with explained(folder):
        file = named or nearby_config() or folder / CONFIG_NAME
        if file.is_file():
            _check_owner(file, is_named=named is not None)
            _warn_of_unused_secret(file, mnemonic or flags.get("mnemonic_file"))
            return file
        config = config_of([("environment", dict(environment)), ("arguments", given)])
        setup_logging(config.debug, config.log_format)
        has_secret = mnemonic or config.mnemonic_file or variable(SECRET_VARIABLE)
        secret = read_secret(mnemonic, config.mnemonic_file) if has_secret else None
        invitation = _read_invitation()
        stated = given.keys() | environment.keys()
        kept = {name: getattr(config, name) for name in _KEPT if name in stated}
        settings: dict[str, Value] = {
            name.replace("_", "-"): str(value.absolute() if isinstance(value, Path) else value)
            for name, value in kept.items()
        }
        redis = config.redis if "redis" in stated else None

        def site_for(choice: Invitation) -> SiteDirectory:
            site = SiteDirectory(
                folder,
                choice,
                redis,
                is_named=named is not None,
                secret=secret,
                settings=settings,
                by_ca=BY_CA in config.relay_pin,
            )
            if secret is None and not config.take_over and not (folder / MNEMONIC).exists():
                _check_store_is_unused(site.config, config.data if "data" in kept else folder / STORE)
            return site

        def attempt() -> None:
            if not (folder / CONFIG_NAME).exists():
                with explained(folder):
                    _discard_empty(folder / MNEMONIC)
                    _join(site_for, invitation, config)

        def report(reason: str) -> None:
            event(_LOG, logging.WARNING, "cannot join yet; retrying", reason=reason)

        with _ending_on_sigterm(), _locked(folder):
            retrying(attempt, math.inf, report, only_if_asked=False)
        _check_owner(folder / CONFIG_NAME, is_named=named is not None)  # another process may have written it
    return folder / CONFIG_NAME


def _check_owner(file: Path, *, is_named: bool) -> None:
    if not is_named and (reason := foreign_site(file)):
        raise BadRequest(f"{reason}: start in a directory of your own, or name the site with --config if you trust it")


def _join(site_for: Callable[[Invitation], SiteDirectory], invitation: Invitation, config: GatewayConfig) -> None:
    site, joined = accept_at_any(invitation, site_for, config.name, take_over=config.take_over)
    text = f"joined; keep a copy of {site.file.with_name(MNEMONIC)}, the site's identity"
    event(_LOG, logging.INFO, text, twin=joined.twin, site=joined.name, network=joined.network)
    for note in joined.notes:
        event(_LOG, logging.INFO, note)


def _read_invitation() -> Invitation:
    text, path = map(variable, INVITATION_VARIABLES)
    if text and path:
        raise BadRequest(f"set either {' or '.join(INVITATION_VARIABLES)}, not both")
    try:
        return read_invitation(text or read_mail(Path(path or ""), MAIL_BYTES_MAX))
    except OSError as error:
        if path and is_given_as_path(path):
            text_name, file_name = INVITATION_VARIABLES
            raise BadRequest(f"{file_name} holds an invitation instead of a path: use {text_name}") from None
        raise BadRequest(f"cannot read the invitation file {path}: {error.strerror}") from None
    except TooLarge as error:
        raise BadRequest(f"the invitation file {path} {error}") from None


def _check_store_is_unused(config: GatewayConfig, data: Path) -> None:
    """Keep a new identity from a Redis that a gateway has used: it would send that twin's messages as its own."""
    if is_embedded(config.redis):
        found = f"{data} holds the data of a gateway" if (data / STORE_FOLDER).exists() else None
    else:
        try:
            with open_synchronous_redis(config.redis, answer_s_max=ANSWER_S_MAX) as redis:
                twin = decode_twin(redis.get(keys.OWN_RECORD), None)
        except RedisError as error:
            raise JoinFailed(f"{public_url(config.redis)}: {reason_of(error)}", EXIT_TIMEOUT) from None
        found = None if twin is None else f"{public_url(config.redis)} holds the data of twin {twin.id}"
    if found:
        raise BadRequest(
            f"{found}, whose mnemonic is not here. Nothing was changed. To keep that twin and its messages, start once "
            f"with its mnemonic in {SECRET_VARIABLE}. For a new site, use an empty Redis"
        )


def _warn_of_unused_secret(file: Path, override: object) -> None:
    if override or not variable(SECRET_VARIABLE):
        return
    own = load_site(file).mnemonic_file
    if own is not None and read_secret(None, own) != read_secret(None, None):
        print(f"rmb-peer: {SECRET_VARIABLE} is ignored, because this site has its identity in {own}", file=sys.stderr)


def _discard_empty(file: Path) -> None:
    """Delete a mnemonic file that a start has created, but was killed before writing."""
    if file.is_file() and not file.stat().st_size:
        with as_owner(file.parent):
            file.unlink()


@contextmanager
def _locked(folder: Path) -> Iterator[None]:
    """Create the site directory, and let one process at a time work in it."""
    with as_owner(folder):
        make_ignored_directory(folder, SITE)
    descriptor = os.open(folder, os.O_RDONLY)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX)
        yield
    finally:
        os.close(descriptor)


@contextmanager
def _ending_on_sigterm() -> Iterator[None]:
    """Exit on SIGTERM, which the first process of a container would otherwise ignore."""
    before = signal.signal(signal.SIGTERM, lambda *_: os._exit(0))
    try:
        yield
    finally:
        signal.signal(signal.SIGTERM, before)

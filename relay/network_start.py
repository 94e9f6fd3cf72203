"""Finds out at startup whether a relay is in a named network, and which settings it then runs with."""

import logging
import time
from dataclasses import replace
from typing import Any

from relay.settings.config import RelayConfig, registry_problem
from relay.signin.invitations import Invitations
from relay.start_failed import StartFailed
from relay.store import keys
from relay.store.client import STORE_ERRORS
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.store.errors import reason_of

_LOG = get_logger("relay.network")


async def settled(config: RelayConfig, store: Any) -> tuple[RelayConfig, bool]:
    """Return the settings that fit the relay's stored data, and whether the relay is in a network.

    A relay that has sites keeps its transport. One that is started without its `--network` stays closed.

    Raises:
        StartFailed: the settings contradict the data, or Redis is unavailable.
    """
    invitations = Invitations(store, time.time)
    try:
        if config.network.is_given:
            if config.network.tls_is_default and not await _may_use_own_tls(store, invitations):
                return _without_tls(config), True
            return config, True
        if not await store.exists(keys.NETWORK):
            return config, False
        about = await invitations.about()
    except STORE_ERRORS as error:
        raise StartFailed(f"cannot read the relay's data: {reason_of(error)}") from error
    limits = config.limits
    if problem := registry_problem(config):
        raise StartFailed(f"this relay's data belongs to a network, and {problem}")
    has_tls = limits.tls_own or limits.tls_certificate is not None
    keeps_tls = not has_tls and about is not None and about.tls_pin is not None
    text = "this relay's data belongs to a network, so it admits only members: start it with --network to change that"
    event(_LOG, logging.INFO, text)
    limits = replace(limits, admission="ticket", registry_read="members", tls_own=limits.tls_own or keeps_tls)
    return replace(config, limits=limits), True


async def _may_use_own_tls(store: Any, invitations: Invitations) -> bool:
    """Return whether the relay last ran with `--tls own`, or has no site and no invitation that another could lose."""
    about = await invitations.about()
    if about.tls_pin if about else await store.exists(keys.TLS_KEY):
        return True
    in_use = (keys.REGISTRY_ACCOUNTS, keys.REGISTRY_ACCOUNTS + keys.COPY, keys.INVITATIONS)
    return not any([await store.exists(key) for key in in_use])


def _without_tls(config: RelayConfig) -> RelayConfig:
    text = (
        "this relay keeps serving without TLS of its own, as its sites expect: --tls off confirms that; --tls own "
        "changes it, and each site then needs `rmb-relay invite --address`"
    )
    event(_LOG, logging.WARNING, text)
    port = config.listen_port if config.shared_port else config.network.plain_port or config.listen_port
    return replace(config, listen_port=port, limits=replace(config.limits, tls_own=False))

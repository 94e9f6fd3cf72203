"""Chooses the file in which a gateway without a settings file saves its pins."""

import hashlib
import logging
import os
from pathlib import Path

from rmb_peer.gateway.configuration.config import GatewayConfig
from rmb_peer.monitoring.status_page.access import is_loopback_host
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.runtime.processes.installed_units import state_home

_LOG = get_logger("registry")


def state_pin_file(config: GatewayConfig, account: bytes) -> Path | None:
    """Return the file for this key and registry in the user's state directory, or `None` if that cannot be created.

    A gateway whose relays are all on loopback gets none. It is part of a trial, and the next trial has the same
    addresses, but other twins.
    """
    if all(map(is_loopback_host, config.relay_names)):
        return None
    folder = state_home() / "rmb-peer-pins"
    try:
        if not folder.is_absolute():
            raise FileNotFoundError("no home directory")
        folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    except OSError as error:
        event(_LOG, logging.INFO, "pins are kept only in Redis", file=str(folder), reason=str(error))
        return None
    # Any of the relays or nodes identifies the registry, so the file is still found after one has been added.
    hosts = sorted(config.relay_names if config.registry_urls == ("relay:",) else config.registry_urls)
    files = [folder / f"{hashlib.sha256(account + host.encode()).hexdigest()[:32]}.json" for host in hosts]
    return next(filter(os.path.exists, files), files[0])

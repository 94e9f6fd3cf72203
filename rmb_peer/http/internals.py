"""Checks for the private names of aiohttp that this package uses. Without one, aiohttp works in its ordinary way."""

import logging
from functools import cache

import aiohttp

from rmb_peer.runtime.logs import event, get_logger

_LOG = get_logger("http")


def has_private(owner: object, *names: str) -> bool:
    """Return whether an object of aiohttp has all these attributes. The first that is missing causes a warning."""
    if not (has_all := all(hasattr(owner, name) for name in names)):
        _warn()
    return has_all


@cache
def _warn() -> None:
    text = "with this version of aiohttp, uncommon requests and responses may fail or be changed; upgrade rmb-peer"
    event(_LOG, logging.WARNING, text, aiohttp=aiohttp.__version__)

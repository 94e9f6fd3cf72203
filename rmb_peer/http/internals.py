"""Checks for the private names and signatures of aiohttp that this package uses. A mismatch causes one warning."""

import inspect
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
def takes(owner: type, name: str, count: int, *keywords: str) -> bool:
    """Return whether a class has a method that accepts `count` positional arguments with these keywords."""
    try:
        inspect.signature(getattr(owner, name)).bind(owner, *range(count), **dict.fromkeys(keywords))
    except (AttributeError, TypeError):
        _warn()
        return False
    return True


def overrides_fit(subclass: type, *names: str) -> bool:
    """Return whether the base class has these methods, and those of `subclass` accept all their parameters."""
    base = subclass.__mro__[1]
    return has_private(base, *names) and all(_override_fits(subclass, name) for name in names)


@cache
def _override_fits(subclass: type, name: str) -> bool:
    _, *parameters = inspect.signature(getattr(subclass.__mro__[1], name)).parameters.values()
    count = sum(one.kind <= one.POSITIONAL_OR_KEYWORD for one in parameters)
    return takes(subclass, name, count, *(one.name for one in parameters if one.kind is one.KEYWORD_ONLY))


@cache
def _warn() -> None:
    text = "with this version of aiohttp, uncommon requests and responses may fail or be changed; upgrade rmb-peer"
    event(_LOG, logging.WARNING, text, aiohttp=aiohttp.__version__)

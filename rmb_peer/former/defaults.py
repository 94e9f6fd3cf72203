"""What the adapters pass for a collaborator that a released constructor did not require."""

from collections.abc import Mapping
from typing import Any


def never(*_: object) -> bool:
    """Stand in for a question about a part that is absent."""
    return False


def ignore(*_: object) -> None:
    """Stand in for a listener that is absent."""


async def at_once(*_: object) -> None:
    """Stand in for a wait for a part that is absent."""


def with_defaults(options: Mapping[str, Any], defaults: Mapping[str, Any]) -> dict[str, Any]:
    """Return `options`, with the default for each one that is missing or `None`."""
    return {**options, **{name: value for name, value in defaults.items() if options.get(name) is None}}

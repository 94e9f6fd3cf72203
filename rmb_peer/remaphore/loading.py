"""A fast import of nats-py, whose import dominates the run time of a short command.

nats-py imports aiohttp for WebSocket servers if it is installed, which doubles the time.
"""

import sys
from collections.abc import Sequence


def load_nats(urls: Sequence[str]) -> None:
    """Import nats-py, skipping its slow import of aiohttp unless one of `urls` is a WebSocket URL.

    Call this before importing a module that imports nats-py itself, such as `links`.
    """
    if "nats.aio.transport" in sys.modules or any(url.startswith(("ws://", "wss://")) for url in urls):
        return
    hidden = "aiohttp" not in sys.modules
    if hidden:
        sys.modules["aiohttp"] = None  # type: ignore[assignment] # importing it now raises ImportError
    try:
        import nats.aio.client  # noqa: F401
    finally:
        if hidden:
            del sys.modules["aiohttp"]

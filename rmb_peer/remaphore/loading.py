"""A faster way to import nats-py. That import dominates the run time of a short command.

If aiohttp is installed, nats-py imports it to support WebSocket servers. This doubles the import time.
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

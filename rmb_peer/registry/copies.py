"""The use of registry copies: a relay that uses another relay's registry keeps a copy of it, and serves that.

Every request goes to the registry first, so a client returns to it by itself. A copy may lag. It can therefore show
that an entry exists, but not that an entry is missing.
"""

import asyncio
import time
from collections.abc import Callable, Coroutine, Sequence
from contextlib import suppress
from typing import Any, TypeVar
from urllib.parse import urlsplit

from rmb_peer.protocol.errors import BadRequest
from rmb_peer.registry.errors import RegistryUnavailable
from rmb_peer.registry.http import JsonClient
from rmb_peer.registry.urls import REGISTRY_PATH, WELL_KNOWN_PATH, http_of_relay, parse_registry_url
from rmb_peer.runtime.concurrency.tasks import end_tasks

COPY_FIELD = "registry_copy"
"""The field of `/.well-known/rmb` that is true if the relay serves a copy of the registry that it advertises."""

PATIENCE_S = 4.0
"""Seconds for which a lookup waits for a registry that responded to the last request, before it also asks a copy.

A copy can name any account for a twin that the client has never seen, so it must not overtake a slow registry.
"""

HEAD_START_S = 0.7
"""Seconds for which a lookup waits for a registry that has failed, or for one copy, before it asks the next.

A record and a name then arrive within the two seconds for which a gateway holds a new sender's message for its name.
"""

ASK_AGAIN_S = 60.0
"""Seconds for which a relay's statement about its copy is remembered."""

T = TypeVar("T")


async def first_success(*attempts: Callable[[], Coroutine[Any, Any, T]], patient: bool = False) -> T:
    """Return the first result of `attempts`. Each starts when the previous one has failed or had its head start.

    With `patient`, the head start is `PATIENCE_S`.

    Raises:
        RegistryUnavailable: all have raised this; it is the first one's error.
    """
    tasks: list[asyncio.Task[T]] = []
    try:
        while True:
            if len(tasks) < len(attempts):
                tasks.append(asyncio.create_task(attempts[len(tasks)]()))
            if not (running := [task for task in tasks if not task.done()]):
                return tasks[0].result()
            timeout_s = (PATIENCE_S if patient else HEAD_START_S) if len(tasks) < len(attempts) else None
            await asyncio.wait(running, timeout=timeout_s, return_when=asyncio.FIRST_COMPLETED)
            for task in tasks:
                if task.done() and not isinstance(task.exception(), RegistryUnavailable):
                    return task.result()
    finally:
        await end_tasks([task for task in tasks if not task.done()])
        for task in tasks:
            if not task.cancelled():
                task.exception()  # or asyncio would log it as unhandled


class CopyOffer:
    """A relay of this client that may serve a copy of the registry."""

    def __init__(self, relay_url: str) -> None:
        """Raise `BadRequest` if `relay_url` is invalid. The relay is not contacted yet."""
        self.root = http_of_relay(relay_url)
        self._bases = dict.fromkeys([self.root + urlsplit(relay_url).path.rstrip("/"), self.root])
        self._found: tuple[str, str] | None = None
        self._ask_at_s = 0.0

    async def url_for(self, registry: str) -> str:
        """Return the URL of this relay's copy of the registry whose base URL is `registry`.

        Raises:
            RegistryUnavailable: the relay has no such copy, or does not respond.
        """
        if time.monotonic() >= self._ask_at_s:
            self._found = await self._ask()
            self._ask_at_s = time.monotonic() + ASK_AGAIN_S
        if self._found is None or self._found[0] != registry:
            raise RegistryUnavailable(f"{self.root} has no copy of {registry}")
        return self._found[1]

    async def _ask(self) -> tuple[str, str] | None:
        """Return the URLs of the copied registry and of the copy. A reverse proxy may serve the relay under a path."""
        for base in self._bases:
            client = JsonClient(base)
            try:
                card = (await client.request("GET", WELL_KNOWN_PATH)).body
            except RegistryUnavailable:
                if base == self.root:
                    raise
                continue
            finally:
                await client.close()
            if isinstance(card, dict) and card.get(COPY_FIELD) is True:
                with suppress(BadRequest):
                    return parse_registry_url(str(card.get("registry"))).base, base + REGISTRY_PATH
        return None


def offers_of(relays: Sequence[str], registry: str) -> list[CopyOffer]:
    """Return the relays that may have a copy of the registry at the base URL `registry`: all but its host.

    A registry with TLS is not replaced by a copy without.
    """
    offers = [CopyOffer(relay) for relay in relays]
    schemes = ("https:",) if registry.startswith("https:") else ("http:", "https:")
    return [one for one in offers if one.root.startswith(schemes) and not registry.startswith(f"{one.root}/")]

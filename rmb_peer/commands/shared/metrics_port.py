"""The flag `--metrics`, and the server behind it, for commands that have no other HTTP port for monitoring."""

import argparse
import logging
from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from typing import TYPE_CHECKING

from rmb_peer.runtime.network.address import address_text, parse_address

if TYPE_CHECKING:
    import asyncio


class MetricsUnavailable(Exception):
    """The address of `--metrics` cannot be bound. The text says what to do."""


def add_metrics_flag(parser: argparse.ArgumentParser) -> None:
    """Add `--metrics [HOST:]PORT`, whose value is the first argument of `serve_metrics`."""
    parser.add_argument(
        "--metrics",
        metavar="[HOST:]PORT",
        type=listen_address,
        help="serve Prometheus metrics at /metrics; a port alone means 127.0.0.1 (default: off)",
    )


def listen_address(text: str) -> tuple[str, int]:
    """Parse a flag's `[HOST:]PORT`. The host is empty if there is only a port."""
    try:
        return parse_address(f":{text}" if text.isdigit() else text)
    except ValueError as error:
        raise argparse.ArgumentTypeError(str(error)) from None


@asynccontextmanager
async def serve_metrics(
    address: tuple[str, int] | None, lines: Callable[[], list[str]], until: "asyncio.Event | None" = None
) -> AsyncIterator[None]:
    """Serve `lines` and the process metrics at `/metrics` for the duration of the block; nothing without an address.

    Setting `until` frees the port earlier, for the successor of a process whose connections are finishing.

    Raises:
        MetricsUnavailable: the address cannot be bound.
    """
    import asyncio

    from rmb_peer.monitoring.http import Page, serve_pages
    from rmb_peer.monitoring.prometheus import CONTENT_TYPE, text_of
    from rmb_peer.runtime.logs import event, get_logger

    async def page() -> Page:
        return Page(200, text_of(lines()), CONTENT_TYPE)

    async def close_after(stopped: asyncio.Event) -> None:
        await stopped.wait()
        await stack.aclose()

    async with AsyncExitStack() as stack, AsyncExitStack() as watching:
        if address is not None:
            host = address[0] or "127.0.0.1"
            port = address[1]
            try:
                bound = await stack.enter_async_context(serve_pages(host, port, {"/metrics": page}, "rmb-peer"))
            except OSError as error:
                raise MetricsUnavailable(
                    f"cannot listen on {address_text(host, port)}: {error.strerror}. "
                    "Choose another address with --metrics"
                ) from None
            event(get_logger("metrics"), logging.INFO, "serving metrics", address=bound)
            if until is not None:
                watching.callback(asyncio.create_task(close_after(until)).cancel)
        yield

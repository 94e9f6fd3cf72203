"""An event loop without I/O that skips every wait."""

import asyncio
import selectors


class Skipping(selectors.DefaultSelector):
    now_s = 0.0

    def select(self, timeout=None):
        self.now_s += timeout
        return []


def simulate(work):
    selector = Skipping()
    loop = asyncio.SelectorEventLoop(selector)
    loop.time = lambda: selector.now_s
    try:
        return loop.run_until_complete(work)
    finally:
        loop.close()

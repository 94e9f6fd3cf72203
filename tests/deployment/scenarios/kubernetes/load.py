"""Numbered requests from a site, each of which must get its own number back."""

import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

from rmb_peer.sdk import SyncClient
from tests.deployment.guest import PATIENCE_S
from tests.deployment.lab import Lab

INTERVAL_S = 3.0


@contextmanager
def numbered_load(lab: Lab, site: Path, receiver: str) -> Iterator[None]:
    """Call `echo` at regular intervals, without waiting for responses and without repeating a call."""
    calls, done = [], threading.Event()
    with SyncClient(config=site) as client, ThreadPoolExecutor(PATIENCE_S) as pool:

        def send() -> None:
            while not done.wait(INTERVAL_S):
                calls.append(pool.submit(client.call, receiver, "echo", len(calls), timeout_s=PATIENCE_S))

        sender = pool.submit(send)
        try:
            yield
        finally:
            done.set()
            sender.result()
    failed = {
        number: call.exception() or call.result().json()
        for number, call in enumerate(calls)
        if call.exception() or call.result().json() != number
    }
    assert calls, "no request was sent"
    assert not failed, f"{len(failed)} of {len(calls)} requests failed: {failed}"
    lab.note(f"all {len(calls)} requests to {receiver} during the update got their response")

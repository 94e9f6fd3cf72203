"""A background loop works in a forked child, and never keeps its process alive."""

import subprocess
import sys

import pytest

from tests.support.waiting import PATIENCE_S

pytestmark = pytest.mark.slow

SILENT_RESOLVER = """
import socket, threading
from rmb_peer.registry.tfchain.errors import NodeFailed
from rmb_peer.registry.tfchain.node_socket import NodeSocket

socket.getaddrinfo = lambda *_, **__: threading.Event().wait()
try:
    NodeSocket("ws://localhost:1", open_s_max=0.2)
except NodeFailed as failure:
    print(failure)
"""

FORK = """
import asyncio, os
from rmb_peer.runtime.concurrency.loop_threads import loop_in_thread

def ask(word):
    print(asyncio.run_coroutine_threadsafe(asyncio.sleep(0, word), loop_in_thread("a")).result(60), flush=True)

ask("parent")
if os.fork():
    os.wait()
else:
    ask("child")
"""


def run(program):
    command = [sys.executable, "-W", "ignore::DeprecationWarning", "-c", program]
    done = subprocess.run(command, capture_output=True, text=True, timeout=PATIENCE_S, check=True)
    assert done.stderr == ""
    return done.stdout


def test_a_name_lookup_without_an_answer_does_not_delay_the_exit():
    assert run(SILENT_RESOLVER) == "no connection within 0.2 s\n"


def test_a_forked_child_gets_its_own_loop():
    assert run(FORK) == "parent\nchild\n"

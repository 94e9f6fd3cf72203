"""Signals: which of them asks for what."""

import asyncio
import os
import pty
import signal
from collections.abc import AsyncIterator

import pytest

from rmb_peer.runtime.processes import signal_copies
from rmb_peer.runtime.processes.hangups import Terminal
from rmb_peer.runtime.processes.signals import STOPPING, watch_signals
from tests.support.waiting import NEVER_S, until

pytestmark = pytest.mark.real_start


@pytest.fixture(autouse=True)
async def as_before() -> AsyncIterator[None]:
    """Leave this process with the handlers that it had."""
    numbers = (*STOPPING, signal.SIGHUP)
    before = {number: signal.getsignal(number) for number in numbers}
    yield
    for number in numbers:
        asyncio.get_running_loop().remove_signal_handler(number)
        signal.signal(number, before[number])


def hear() -> list[str]:
    heard: list[str] = []
    watch_signals("test", lambda: heard.append("stop"), lambda: heard.append("reload"))
    return heard


async def test_a_hangup_reloads_each_time() -> None:
    """And stops nothing."""
    heard = hear()
    for count in (1, 2):
        os.kill(os.getpid(), signal.SIGHUP)
        await until(lambda count=count: heard == ["reload"] * count)  # type: ignore[misc]


@pytest.mark.parametrize("number", STOPPING)
async def test_the_first_signal_stops_in_order(number: signal.Signals) -> None:
    """Once; what a second one does ends the process, see test_operations."""
    heard = hear()
    os.kill(os.getpid(), number)
    await until(lambda: heard == ["stop"])


async def test_a_forwarded_sigterm_is_the_same_stop(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(signal_copies, "COPY_S_MAX", NEVER_S)
    heard: list[str] = []
    watch_signals(
        "test", lambda: heard.append("stop"), lambda: heard.append("end"), hurry=lambda: heard.append("hurry")
    )
    for number in (signal.SIGTERM, signal.SIGTERM, signal.SIGHUP):
        signal.raise_signal(number)
    await until(lambda: "end" in heard)
    assert heard == ["stop", "end"]


@pytest.mark.parametrize(("number", "expected"), [(signal.SIGTERM, [0, 0.6]), (signal.SIGINT, [0, 0.3, 0.6])])
async def test_a_later_sigterm_and_every_ctrl_c_count(number: int, expected: list[float]) -> None:
    heard: list[float] = []
    handler = signal_copies.without_copies(number, heard.append, lambda: now_s)
    for now_s in (0, 0.3, 0.6):
        handler(now_s)
    assert heard == expected


async def test_without_a_reload_a_hangup_does_nothing() -> None:
    """And a program that embeds one of ours keeps its own handler."""
    heard: list[str] = []
    watch_signals("test", lambda: heard.append("stop"), hurry=lambda: heard.append("hurry"))
    os.kill(os.getpid(), signal.SIGHUP)
    for number in STOPPING:
        os.kill(os.getpid(), number)
    await until(lambda: len(heard) == 2)
    assert heard == ["stop", "hurry"]
    asyncio.get_running_loop().remove_signal_handler(signal.SIGHUP)
    signal.signal(signal.SIGHUP, lambda *_: heard.append("theirs"))
    watch_signals("test", lambda: heard.append("stop"))
    os.kill(os.getpid(), signal.SIGHUP)
    await until(lambda: heard[2:] == ["theirs"])


async def test_a_terminal_that_is_closed_ends_the_program() -> None:
    """Its user closed the window; with the terminal still there a hangup reloads."""
    ours, theirs = pty.openpty()
    heard: list[str] = []
    try:
        watch_signals("test", lambda: heard.append("stop"), lambda: heard.append("reload"), terminal=Terminal(theirs))
        os.kill(os.getpid(), signal.SIGHUP)
        await until(lambda: heard == ["reload"])
        os.close(ours)
        ours = -1
        for _ in range(2):
            os.kill(os.getpid(), signal.SIGHUP)
            await until(lambda: heard == ["reload", "stop"])
    finally:
        os.close(theirs)
        if ours >= 0:
            os.close(ours)


async def test_a_pipe_is_no_terminal() -> None:
    """So it cannot be gone."""
    ours, theirs = os.pipe()
    terminal = Terminal(theirs)
    os.close(ours)
    assert not terminal.gone
    os.close(theirs)

"""Answers that a relay refuses for the moment: they end once, and neither they nor their number wait for ever."""

import asyncio
import time
from typing import Any

import pytest

from rmb_peer.former import retries as module
from rmb_peer.former.retries import Retries
from rmb_peer.protocol.link.outcomes import LinkOutcome, OutcomeCode
from rmb_peer.transport.outgoing_envelope import DeliveryState, OutgoingEnvelope


@pytest.fixture(autouse=True)
def _short_pauses(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "PAUSE_S_FIRST", 0.001)


def later(retry_after_ms: int = 1) -> LinkOutcome:
    return LinkOutcome(OutcomeCode.REFUSED, 0, "later", retry_after_ms)


class Sent:
    """What went out again, and how answers ended."""

    def __init__(self) -> None:
        self.queue: asyncio.Queue[OutgoingEnvelope] = asyncio.Queue()
        self.retries = Retries(self.queue.put_nowait, lambda: 0.5)
        self.endings: list[Any] = []

    def answer(self, life_s: float = 60) -> OutgoingEnvelope:
        tell = self.endings.append
        return OutgoingEnvelope(
            b"data", int(time.time() + life_s), tell, tell, tell, "uid", "7", tried=True, ended=True
        )


async def test_it_goes_out_until_it_ends() -> None:
    """Refused twice more, then taken: whoever sent it hears of the ending only."""
    sent = Sent()
    assert sent.retries.take(sent.answer(), later())
    for _ in range(2):
        again = await sent.queue.get()
        assert (again.data, again.tried, again.ended, sent.retries.count) == (b"data", False, False, 1)
        again.refused(later())
    (await sent.queue.get()).arrived(DeliveryState.STORED_AT_PEER)
    assert (sent.endings, sent.retries.count) == ([DeliveryState.STORED_AT_PEER], 0)


@pytest.mark.parametrize("how", [later(0), later(2**32 - 1)])
async def test_a_refusal_for_good_is_an_ending(how: LinkOutcome) -> None:
    """So is one that lasts longer than the answer."""
    sent = Sent()
    assert not sent.retries.take(sent.answer(), how)
    assert sent.retries.take(sent.answer(), later())
    (await sent.queue.get()).refused(how)
    assert (sent.endings, sent.retries.count) == ([how], 0)


async def test_there_is_a_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    """An answer that ends makes room for another one."""
    monkeypatch.setattr(module, "RETRIES_MAX", 1)
    sent = Sent()
    assert sent.retries.take(sent.answer(), later())
    assert not sent.retries.take(sent.answer(), later())
    (await sent.queue.get()).expired(False)
    assert sent.retries.take(sent.answer(), later())

"""Fixtures for the tests of px."""

import pytest

from rmb_peer.px.transport import peers
from tests.px.members import Members
from tests.support.waiting import NEVER_S


@pytest.fixture(autouse=True)
def _fast_links(monkeypatch):
    """On a busy machine, loopback looks slow and loses datagrams, so members would move from QUIC to TCP."""
    monkeypatch.setattr(peers, "SLOW_ROUND_TRIP_S", NEVER_S)


@pytest.fixture
async def members(tmp_path):
    """In a folder whose path is too long for a socket."""
    members = Members(tmp_path / ("cluster" * 15))
    yield members
    await members.stop("".join(members.nodes))

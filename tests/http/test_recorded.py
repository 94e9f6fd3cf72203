"""The exchanges that `tests/support/http_recorder.py` has recorded with released programs, replayed with today's."""

import json
from pathlib import Path

import pytest

from tests.support.http_recorder import SITES, record
from tests.support.shared_network import shared_network

pytestmark = [pytest.mark.slow, pytest.mark.asyncio(loop_scope="module")]

shared = shared_network(*SITES)

REJECTED = ("X-HTTP-Method-Override", "X-Override-URL")
REMOVED = ("Remote-User", "X-Auth-Request-Email", "True-Client-IP")
FLAGS = {
    "0.3.0": [
        "--trailing-slash", "--pass-redirects", "--no-stream-status=413",
        *(f"--pass-header={name}" for name in (*REJECTED, *REMOVED, "Destination")),
    ],
    "0.4.0": ["--drop-header=*"],
}  # fmt: skip


def recorded(version):
    return json.loads((Path(__file__).parent / "recorded" / f"{version}.json").read_text())


@pytest.mark.parametrize("version", FLAGS)
async def test_flags_restore_the_exchanges_of_a_release(shared, version):
    assert await record(shared, *FLAGS[version]) == recorded(version)


async def test_by_default_only_requests_that_would_lose_their_meaning_differ_and_those_do_not_run(shared):
    rejected = {name: {"service": [], "client": [400, None, "400"]} for name in REJECTED}
    assert await record(shared) == recorded("0.4.0") | rejected

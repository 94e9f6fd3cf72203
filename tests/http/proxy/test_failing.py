"""`serve --http` reports a server that keeps failing, whether requests come in messages or on connections."""

import asyncio
from contextlib import suppress

import pytest

from rmb_peer.http import failing
from rmb_peer.monitoring import failure_run
from rmb_peer.queues.leasing.worker_reports import FAILING_HTTP
from tests.http.proxy.proxied import Events, response
from tests.http.proxy.proxied import setup as setup
from tests.http.proxy.test_connected import start
from tests.support.scripted_http import sends
from tests.support.shared_network import shared_network
from tests.support.waiting import NEVER_S, until

pytestmark = [pytest.mark.slow, pytest.mark.asyncio(loop_scope="module")]

shared = shared_network((), ())

BODIES = pytest.mark.parametrize("body", [b"", bytes(300_000)], ids=["message", "connection"])


@pytest.fixture
def counted(monkeypatch):
    """The results that `serve` counts. Three failures suffice, however short their span."""
    results = []
    add = failure_run.FailureRun.add

    def note(run, began_s, now_s, failure):
        if type(run) is failure_run.FailureRun:  # not a gateway's figures
            results.append(failure)
        add(run, began_s, now_s, failure)

    monkeypatch.setattr(failure_run.FailureRun, "add", note)
    monkeypatch.setattr(failure_run, "SPAN_S_MIN", 0)
    monkeypatch.setattr(failing, "PAUSE_S", 0)
    return results


async def is_reported(setup):
    return "app" in await FAILING_HTTP.recent(setup.network.sites[1].redis.execute_command)


async def hangs(reader, writer):
    with suppress(ConnectionError):
        await reader.read()


@BODIES
async def test_lasting_failures_are_reported_until_the_server_gives_an_own_answer(setup, counted, body):
    await start(setup)
    setup.server.scripts += [response(status="500 Oops"), sends(b"nonsense\r\n\r\n"), response(status="503 Busy")]
    for _ in range(3):
        await setup.fetch("POST", data=body)
    await until(lambda: is_reported(setup))
    setup.server.scripts.append(response(status="404 Not Found"))
    await setup.fetch("POST", data=body)
    await until(lambda: is_reported(setup), equals=False)
    assert counted == ["5xx", "no response", "5xx", None]


@BODIES
async def test_the_timeout_of_serve_is_a_failure(setup, counted, body):
    await start(setup, timeout_s=1.5)
    setup.server.scripts.append(hangs)
    assert (await setup.fetch("POST", data=body))[0] == 504
    assert counted == ["no response"]


@pytest.mark.ci_rows("hangs-0-expected1")
@pytest.mark.parametrize(
    ("script", "unanswered_s", "expected"), [(hangs, NEVER_S, []), (hangs, 0, ["no response"]), (Events(), 0, [None])]
)
async def test_a_caller_that_leaves_counts_only_after_a_long_wait_for_the_head(
    setup, counted, monkeypatch, script, unanswered_s, expected
):
    monkeypatch.setattr(failing, "UNANSWERED_S", unanswered_s)
    await start(setup)
    setup.server.scripts.append(script)
    fetching = asyncio.create_task(setup.fetch())
    await until(lambda: setup.server.requests and (script is hangs or counted))
    fetching.cancel()
    await asyncio.gather(*setup.server.connections)
    await until(lambda: counted, equals=expected)

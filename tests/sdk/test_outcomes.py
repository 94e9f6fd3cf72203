"""Only a handler's own outcome ends a request."""

import asyncio
import math
import pickle
import threading
from dataclasses import replace
from decimal import Decimal

import pytest

from rmb_peer import sdk
from rmb_peer.sdk import Request, RetryLater, Service, ServiceError
from rmb_peer.sdk.handling import Command, NotStarted
from tests.sdk.test_service import ask
from tests.support.requests import answered, entry, value
from tests.support.waiting import NEVER_S

REQUEST = Request("7", "x", b"", None, None, "u-1", 0)
ERRORS = [kind for name in sdk.__all__ if getattr(kind := getattr(sdk, name), "__module__", "").endswith(".errors")]


@pytest.mark.parametrize("kind", ERRORS)
def test_every_error_can_be_pickled(kind):
    special = {sdk.StoreUnavailable: ("url", "down"), sdk.OrderGap: ("gap", range(3)), ServiceError: (400, "bad")}
    error = kind(*special.get(kind, ("text",)))
    error.uid = "u-1"
    copy = pickle.loads(pickle.dumps(error))
    assert (type(copy), str(copy), vars(copy)) == (kind, str(error), vars(error))


async def test_a_one_way_result_is_not_inspected(redis_url, redis):
    """A generator still fails, because its code has not run."""
    results = [Decimal(1), math.nan, iter([1]), (part for part in [1])]
    service = Service(redis_url)
    service.add("x", lambda _: results.pop(0))
    async with service:
        assert [(await ask(redis, one_way=True))["err"] for _ in range(3)] == [None] * 3
        assert (await ask(redis, one_way=True))["err"]["code"] == 400


@pytest.mark.parametrize(
    ("raised", "error"),
    [
        (RetryLater("busy"), (503, "busy")),
        (ConnectionError("secret"), (503, "the service failed: ConnectionError")),
        (TimeoutError(), (503, "the service failed: TimeoutError")),
        (KeyError(), (500, "the service failed: KeyError")),
        (ExceptionGroup("", [ExceptionGroup("", [RetryLater("busy")]), OSError()]), (503, "busy")),
        (ExceptionGroup("", [OSError()]), (503, "the service failed: OSError")),
        (ExceptionGroup("", [ServiceError(404, "no such item")]), (404, "no such item")),
        (ExceptionGroup("", [OSError(), KeyError()]), (500, "the service failed: ExceptionGroup")),
    ],
)
@pytest.mark.parametrize("is_async", [True, False])
async def test_only_named_exceptions_are_retried(raised, error, is_async):
    async def fail(_):
        raise raised

    handler = fail if is_async else lambda request: asyncio.run(fail(request))
    result = await Command("x", handler, retry_on=(OSError,)).answer(replace(REQUEST))
    assert (result.error, result.retry is not None) == (error, error[0] == 503)


@pytest.mark.parametrize("code", [400, 500, 504])
async def test_rejections_unusable_results_and_timeouts_are_final(code):
    async def handle(_):
        if code == 400:
            raise ServiceError(400, "bad")
        return object() if code == 500 else await asyncio.sleep(NEVER_S)

    result = await Command("x", handle, timeout_s=0.01, retry_on=Exception).answer(replace(REQUEST))
    assert (result.error[0], result.retry) == (code, None)


@pytest.mark.parametrize("raised", [OSError("unlock"), KeyError("unlock"), ExceptionGroup("unlock", [OSError()])])
async def test_a_timeout_is_final_although_the_cleanup_fails(raised, caplog):
    async def handle(_):
        try:
            await asyncio.sleep(NEVER_S)
        finally:
            raise raised

    request = replace(REQUEST)
    result = await Command("x", handle, timeout_s=0.01, retry_on=OSError).answer(request)
    assert (result.error[0], result.retry, request.cancelled) == (504, None, True)
    assert any(record.exc_info for record in caplog.records)


async def test_a_timeout_is_final_although_the_thread_then_fails():
    released = threading.Event()

    def handle(_):
        released.wait(NEVER_S)
        raise OSError

    command = Command("x", handle, timeout_s=0.01, retry_on=OSError)
    result = await command.answer(replace(REQUEST))
    released.set()
    command.close()
    assert (result.error[0], result.retry) == (504, None)


@pytest.mark.parametrize(("raised", "code"), [(RetryLater(), 503), (ServiceError(422, "too hard"), 422)])
async def test_a_handler_can_choose_the_outcome_of_its_timeout(raised, code):
    async def handle(_):
        try:
            await asyncio.sleep(NEVER_S)
        except asyncio.CancelledError:
            raise raised from None

    result = await Command("x", handle, timeout_s=0.01).answer(replace(REQUEST))
    assert (result.error[0], result.retry is not None) == (code, code == 503)


@pytest.mark.slow
async def test_a_retry_comes_with_the_next_attempt(redis_url, redis):
    service = Service(redis_url)

    @service.command("x")
    def work(request):
        if request.attempt == 1:
            raise RetryLater(delay_s=0)
        return request.attempt

    async with service:
        assert value(await ask(redis)) == 2
        expired = await ask(redis, now=1, attempt=2, last_error="busy")
    assert expired["err"]["message"].endswith("last error: busy")


def test_invalid_retry_settings_are_rejected():
    for retry_on in ([OSError], (OSError(),), (ServiceError,)):
        with pytest.raises(ValueError, match="retry_on"):
            Service("redis://localhost").add("x", print, retry_on=retry_on)
    for delay_s in (-1, math.nan, math.inf):
        with pytest.raises(ValueError, match="delay"):
            RetryLater(delay_s=delay_s)


async def test_a_handler_that_got_no_thread_does_not_run_later(monkeypatch):
    def fail(_):
        raise RuntimeError("can't start new thread")

    seen = []
    command = Command("x", lambda request: seen.append(request.uid))
    with monkeypatch.context() as patch:
        patch.setattr(threading.Thread, "start", fail)
        result = await command.answer(replace(REQUEST, uid="first"))
    await command.answer(replace(REQUEST))
    command.close()
    assert (type(result.retry), seen) == (NotStarted, ["u-1"])


async def test_a_stream_is_not_retried_after_a_part(redis_url, redis):
    def parts(_):
        yield 1
        raise OSError

    service = Service(redis_url)
    service.add("x", parts, retry_on=(OSError,))
    async with service.on(redis_url):
        assert value(await ask(redis, stream=True, credit={"list": "credit", "parts": 10, "bytes": 1000})) == 1
        error = (await answered(redis))["err"]
    assert error["message"] == "a stream cannot be retried after its first part: the service failed: OSError"


async def test_the_end_of_a_block_finishes_the_running_request(redis_url, redis):
    service = Service(redis_url)
    begun = asyncio.Queue()
    with pytest.raises(ValueError, match="at least one command"):
        await service.__aenter__()

    @service.command("x")
    async def work(request):
        begun.put_nowait(None)
        await service._stopping.wait()
        return request.uid

    await redis.lpush("msgbus.x", entry(ref="a"), entry(ref="b"))
    for uid in "ab":
        async with service:
            await begun.get()
            with pytest.raises(ValueError, match="running already"):
                await service.__aenter__()
        assert await redis.llen("msgbus.system.reply") == 1
        assert value(await answered(redis)) == uid

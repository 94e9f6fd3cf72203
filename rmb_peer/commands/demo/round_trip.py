"""The demo's client: sends one request from site A to site B, and collects its steps from the processes' logs."""

import asyncio
import json
import time
import uuid
from dataclasses import dataclass
from typing import Any

from redis.exceptions import RedisError

from rmb_peer.commands.demo.journey import JourneyStep, Recorder
from rmb_peer.queues.codec.program_side import read_answer, request_json
from rmb_peer.queues.keys import LOCAL_REQUESTS
from rmb_peer.store.library import open_redis

WAIT_S_MAX = 15
"""Seconds that the demo waits for the response to its request. A response was measured to take about 20 ms."""

LINES_S_MAX = 3.0
"""Seconds that the demo waits, after it has the response, for its child processes' remaining log lines about the
request.
"""

PAYLOAD = json.dumps({"hello": "world"}).encode()
_POLL_S = 0.01


@dataclass(frozen=True, slots=True)
class RoundTrip:
    """The result of one traced request.

    Attributes:
        ms: time from pushing the request to popping the response.
        steps: the steps that were observed.
        answer: the response payload, or None if there was no response.
        problem: an error description, or None.
    """

    ms: float
    steps: list[JourneyStep]
    answer: bytes | None
    problem: str | None


async def round_trip(redis_url: str, twin: int | str, command: str, recorder: Recorder) -> RoundTrip:
    """Send a request to `twin`, wait for the response, and trace its steps.

    Args:
        redis_url: the Redis of the calling side.
        twin: the destination's id or name.
        command: a command that echoes its payload.
        recorder: receives the log lines of all processes.
    """
    reference = f"dev-{uuid.uuid4().hex}"
    reply_list = f"answers.{reference}"
    request = request_json(
        reference=reference, command=command, expiration_s=WAIT_S_MAX, payload=PAYLOAD, tags=None, destinations=[twin],
        reply_list=reply_list, schema="application/json",
    )  # fmt: skip
    redis = open_redis(redis_url)
    try:
        await redis.ping()  # exclude connection setup from the timing
        pushed_at_s = time.time()
        await redis.lpush(LOCAL_REQUESTS, request)
        popped: Any = await redis.blpop([reply_list], timeout=WAIT_S_MAX)
        popped_at_s = time.time()
        await redis.delete(reply_list)
    except RedisError as error:
        return RoundTrip(0, [], None, f"the Redis of side A: {error}")
    finally:
        await redis.aclose()
    answer = None if popped is None else read_answer(popped[1])
    if answer is None or answer.error is None:
        await _until_complete(recorder, reference)
    steps = recorder.steps(reference, pushed_at_s, popped_at_s)
    ms = round((popped_at_s - pushed_at_s) * 1000, 2)
    if answer is None:
        return RoundTrip(ms, steps[:-1], None, f"no response within {WAIT_S_MAX} s")
    problem = None
    if answer.error is not None:
        problem = f"the response is error {answer.error[0]}: {answer.error[1]}"
    elif answer.payload != PAYLOAD:
        problem = "the response differs from the payload sent"
    return RoundTrip(ms, steps, answer.payload, problem)


async def _until_complete(recorder: Recorder, reference: str) -> None:
    deadline_s = time.monotonic() + LINES_S_MAX
    while not recorder.complete(reference) and time.monotonic() < deadline_s:  # noqa: ASYNC110 - lines come from pipes
        await asyncio.sleep(_POLL_S)

"""The Python SDK's driver for the conformance suite."""

import asyncio
import json
import os
import sys
import time
import traceback
from base64 import b64decode, b64encode
from contextlib import suppress
from dataclasses import asdict
from datetime import datetime
from pathlib import Path

from rmb_peer.sdk import Call, CallError, Client, RetryLater, RmbSdkError, Service, ServiceError, StoreUnavailable
from rmb_peer.testing.fakes import FakeClient

VALUES = {
    "time": lambda: datetime.fromisoformat("2030-01-02T10:00:00+01:00"),
    "integer": lambda: 2**63 - 1,
    "half-emoji": lambda: {"text": "x\ud83d"},
    "long-half-emoji": lambda: {"text": "x" * 5000 + "\ud83d"},
    "oversized": lambda: bytes(17 * 2**20),
}


class Flaky(Exception):
    pass


async def appears(path):
    while not Path(path).exists():
        await asyncio.sleep(0.02)


def described(error):
    """In Python, two of the other libraries' codes are exception types."""
    traceback.print_exception(error)
    match error:
        case CallError():
            code, may_have_run = error.code, error.may_have_run
        case StoreUnavailable():
            code, may_have_run = 503, not error.not_sent
        case asyncio.CancelledError():
            code, may_have_run = 499, True
        case _:
            code, may_have_run = None, None
    uid = getattr(error, "uid", None)
    return {"error": {"code": code, "message": str(error), "may_have_run": may_have_run, "uid": uid}}


class Operations:
    async def open(self, url, **_):
        self.client = self._fake() if url == "fake" else Client(url, cancel_abandoned=True, wait_for_gateway=True)
        return {}

    def _fake(self):
        async def note(request):
            payload = request.json()
            self.ran.append(
                len([row async for row in fake.where(states=["delivered"])]) if payload == "counts" else payload
            )
            if payload == "fails":
                raise ServiceError(422, "failed")

        self.ran = []
        service = Service()
        service.add("manual", note)
        fake = FakeClient(service, like_gateway=True)
        return fake

    async def due(self, not_before, **_):
        await self.client.run_scheduled(datetime.fromisoformat(not_before))
        ran, self.ran = self.ran, []
        return {"ran": ran}

    async def where(self, filters, timeout, **_):
        return {"rows": [row._asdict() async for row in self.client.where(**filters, timeout_s=timeout)]}

    async def close(self, **_):
        await self.client.close()
        return {}

    async def call(self, site, command, timeout, fail_fast=False, cancel_when=None, **fields):
        payload = fields.get("json", b64decode(fields.get("bytes", "")))
        if "value" in fields:
            payload = VALUES[fields["value"]]()
        tag = "fail-fast" if fail_fast else None
        options = {name: fields[name] for name in ("need_worker", "traceparent") if name in fields}
        call = asyncio.create_task(self.client.call(site, command, payload, timeout_s=timeout, tag=tag, **options))
        if cancel_when:
            await appears(cancel_when)
            call.cancel()
        answer = await call
        readers = {"json": answer.json, "text": answer.text, "bytes": b64encode(answer.payload).decode}
        return {"result": readers[fields["as"]]()}

    async def calls(self, site, command, values, timeout, **_):
        answers = await asyncio.gather(*(self.client.call(site, command, one, timeout_s=timeout) for one in values))
        return {"results": [answer.json() for answer in answers]}

    async def many(self, sites, command, timeout, **fields):
        if isinstance(sites, str):
            sites = await self.client.members(sites)
        outcomes = []
        for one in await self.client.call_many([Call(sites, command, fields["json"])], timeout_s=timeout):
            outcome = described(one) if isinstance(one, CallError) else {"result": one.json()}
            outcomes.append({"site": one.name} | outcome)
        return {"outcomes": outcomes}

    async def send(self, site, command, timeout, keep=3600, **fields):
        options = {name: fields.get(name) for name in ("key", "ordering_key", "traceparent", "file")}
        options |= {name: fields.get(name, False) for name in ("replace", "supersede")}
        if "not_before" in fields:
            options["not_before"] = datetime.fromisoformat(fields["not_before"])
        receipt = await self.client.send(site, command, fields["json"], keep_s=keep, timeout_s=timeout, **options)
        return {"uid": receipt.uid}

    async def cancel(self, site, timeout, uid=None, key=None, in_order=False, **_):
        sites = [site] if key else []
        results = await self.client.cancel(uid, key=key, sites=sites, in_order=in_order, timeout_s=timeout)
        return {"results": [asdict(result) for result in results]}

    async def unawaited(self, steps, **fields):
        return {"outcomes": await asyncio.gather(*(getattr(self, step["op"])(**fields | step) for step in steps))}


async def call():
    operations = Operations()
    while line := await asyncio.to_thread(sys.stdin.readline):
        fields = json.loads(line)
        try:
            outcome = await getattr(operations, fields["op"])(**fields)
        except (RmbSdkError, ValueError, asyncio.CancelledError) as error:
            outcome = described(error)
        print(json.dumps(outcome), flush=True)


async def await_signal(request, job):
    """The deadline only sets `should_stop`. The other signals also cancel an async handler."""
    try:
        while not request.should_stop:
            await asyncio.sleep(0.02)
    finally:
        await appears(job.get("until", "."))
        print("stopped", job["id"], flush=True)


async def hang():
    while True:
        with suppress(asyncio.CancelledError):
            await asyncio.sleep(60)


async def overrun(job):
    with suppress(asyncio.CancelledError):
        await asyncio.Event().wait()
    print("late", job["id"], flush=True)
    await appears(job["release"])
    return job["value"]


async def work(request):
    job = request.json()
    print("job", job.get("id"), flush=True)
    if "until" in job and job["do"] != "signal":
        await appears(job["until"])
    time.sleep(job.get("block", 0))
    match job["do"]:
        case "value":
            return VALUES[job["value"]]()
        case "deadline":
            return request.ends_at_s
        case "trace":
            return request.traceparent
        case "file":
            return print("file", job["id"], request.file.read_text() if request.file else "none", flush=True)
        case "signal":
            return await await_signal(request, job)
        case "overrun":
            return await overrun(job)
        case "hang":
            await hang()
        case "flaky" if request.attempt < job["value"]:
            raise Flaky
        case "json":
            return job["value"]
        case "bytes":
            return b64decode(job["value"])
        case "empty":
            return None
        case "unencodable":
            return object()
        case "unfinished":
            return (part for part in "ab")
        case "caller":
            return request.source_name
        case "source":
            return request.source
        case "fail":
            raise ServiceError(job.get("code", 422), job["value"])
        case "retry" if request.attempt == 1:
            raise RetryLater("not yet", delay_s=job["value"])
        case "retry" | "flaky":
            return request.attempt
    raise RuntimeError("crash") from ValueError(job.get("value"))


def serve():
    grace = {"stop_grace_s": int(os.environ["GRACE_SECONDS"])} if "GRACE_SECONDS" in os.environ else {}
    service = Service(lease_s=int(os.environ["LEASE_SECONDS"]), **grace)
    service.add(
        "work",
        work,
        concurrency=int(os.environ["CONCURRENCY"]),
        timeout_s=int(os.environ.get("TIMEOUT_SECONDS", 0)) or None,
        retry_timeouts="RETRY_TIMEOUTS" in os.environ,
        retry_on=Flaky,
        max_attempts=2,
    )
    service.run()


if __name__ == "__main__":
    if sys.argv[1] == "serve":
        serve()
    else:
        asyncio.run(call())

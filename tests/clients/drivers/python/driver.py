"""The Python SDK's driver for the conformance suite."""

import asyncio
import json
import os
import sys
import traceback
from base64 import b64decode, b64encode
from pathlib import Path

from rmb_peer.sdk import Call, CallError, Client, RetryLater, RmbSdkError, Service, ServiceError, StoreUnavailable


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
    return {"error": {"code": code, "message": str(error), "may_have_run": may_have_run}}


class Operations:
    async def open(self, url, **_):
        self.client = Client(url, cancel_abandoned=True, wait_for_gateway=True)
        return {}

    async def close(self, **_):
        await self.client.close()
        return {}

    async def call(self, site, command, timeout, fail_fast=False, cancel_when=None, **fields):
        payload = fields.get("json", b64decode(fields.get("bytes", "")))
        tag = "fail-fast" if fail_fast else None
        call = asyncio.create_task(self.client.call(site, command, payload, timeout_s=timeout, tag=tag))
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

    async def send(self, site, command, timeout, keep=3600, key=None, ordering_key=None, **fields):
        receipt = await self.client.send(
            site, command, fields["json"], keep_s=keep, key=key, ordering_key=ordering_key, timeout_s=timeout
        )
        return {"uid": receipt.uid}


async def call():
    operations = Operations()
    while line := await asyncio.to_thread(sys.stdin.readline):
        fields = json.loads(line)
        try:
            outcome = await getattr(operations, fields["op"])(**fields)
        except (RmbSdkError, ValueError, asyncio.CancelledError) as error:
            outcome = described(error)
        print(json.dumps(outcome), flush=True)


async def work(request):
    job = request.json()
    print("job", job.get("id"), flush=True)
    if "until" in job:
        await appears(job["until"])
    match job["do"]:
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
        case "fail":
            raise ServiceError(422, job["value"])
        case "retry" if request.attempt == 1:
            raise RetryLater("not yet", delay_s=job["value"])
        case "retry":
            return request.attempt
    raise RuntimeError("crash")


def serve():
    service = Service(lease_s=int(os.environ["LEASE_SECONDS"]))
    service.add("work", work, concurrency=int(os.environ["CONCURRENCY"]))
    service.run()


if __name__ == "__main__":
    if sys.argv[1] == "serve":
        serve()
    else:
        asyncio.run(call())

"""The SDK's worker for the checks of tests/workers."""

import asyncio
import os

from rmb_peer.sdk import Service


async def upper(request):
    job = request.json()
    print("job", job.get("id"), flush=True)
    await asyncio.sleep(job.get("seconds", 0))
    return job["text"].upper()


service = Service(lease_s=int(os.environ["LEASE_SECONDS"]))
service.add("upper", upper, concurrency=1)
service.run()

"""What `?replicas=1` costs a worker: each library drains a backlog of empty jobs from a Redis with one replica.

    python -m tests.benchmarks.confirmed_workers [LANGUAGE ...]

Two workers, with and without the parameter, take turns on two databases. There is no gateway.
"""

import asyncio
import sys
import tempfile
import time
from contextlib import AsyncExitStack
from importlib import import_module
from pathlib import Path
from statistics import median

from redis.asyncio import Redis

from rmb_peer.queues import keys
from rmb_peer.queues.leasing.lease_upkeep import publish_script
from tests.clients.languages import Project
from tests.clients.own_redis import give_job
from tests.support.processes import environment
from tests.support.replicated import replicated
from tests.support.terminal import Terminal
from tests.support.waiting import until
from tests.workers.site import kill

JOBS = 1000
ROUNDS = 5


async def job_ms(redis):
    async with redis.pipeline() as backlog:
        backlog.delete(keys.LOCAL_REPLIES)
        for number in range(JOBS):
            await give_job(backlog, str(number))
        await backlog.execute()
    began_s = time.monotonic()
    await until(lambda: redis.llen(keys.LOCAL_REPLIES), equals=JOBS)
    return 1000 * (time.monotonic() - began_s) / JOBS


async def compare(language, project, folder, handlers):
    async with replicated(folder, proxied=False) as servers, AsyncExitStack() as stack:
        clients = []
        for replicas in (0, 1):
            url = f"{servers.primary.url}/{replicas}"
            clients.append(await stack.enter_async_context(Redis.from_url(url)))
            await publish_script(clients[-1])
            variables = environment(
                RMB_REDIS=f"{url}?replicas={replicas}", LEASE_SECONDS="30", CONCURRENCY=str(handlers)
            )
            line = f"exec env {language.driver} serve"
            worker = await Terminal.start(line, project.directory, variables, folder / f"{replicas}.log")
            stack.push_async_callback(kill, worker)
        _, *rounds = [[await job_ms(redis) for redis in clients] for _ in range(1 + ROUNDS)]
    plain_ms, confirmed_ms = map(median, zip(*rounds, strict=True))
    ratio = median(plain / confirmed for plain, confirmed in rounds)
    print(f"{language.name:<8}{handlers:>8}{plain_ms:>12.2f}{confirmed_ms:>11.2f}{ratio:>15.2f}", flush=True)


async def main(names):
    print("        handlers  ms per job  confirmed  ratio of rate")
    for name in names:
        language = import_module(f"tests.clients.test_{name}").LANGUAGE
        with tempfile.TemporaryDirectory() as folder:
            project = Project(Path(folder))
            await project.build(language)
            for handlers in (1, 16) if language.concurrent else (1,):
                await compare(language, project, Path(folder, str(handlers)), handlers)


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1:] or ["python", "node", "go", "java", "php"]))

"""The steps of the stories about problems. `test_problems.py` collects the codes for `comes` and `acknowledge`."""

import asyncio
import json
from dataclasses import replace

from rmb_peer.cli import main
from rmb_peer.gateway.monitoring import status_gauge, status_source
from rmb_peer.gateway.monitoring.status import PUBLISH_EVERY_S
from rmb_peer.queues import keys
from tests.gateway.stories.outputs import SEVERITIES, gauge, outputs_without
from tests.support.offers import offered
from tests.support.ports import server_port
from tests.support.processes import run_here
from tests.support.stepped.stories import eventually

WEEK_S = 7 * 86400


def address():
    """Return an address for the page and the gauge, and keep their pauses from growing with the machine's load."""
    status_gauge.PAUSE_FACTOR = status_source.REST = 0  # a story has its own process
    return f"127.0.0.1:{server_port()}"


async def sites(network, *names, **settings):
    """Start a relay and healthy sites."""
    if network.primary is None:
        await network.relay("relay")
    started = [await network.site(name, http=address(), **settings) for name in names]
    await healthy(*started)
    return started


async def comes(site, code, severity=None, *, everywhere=True):
    """Wait until every output, or only `status`, shows a problem with its documented severity. Return the problem."""
    wanted = code, severity or SEVERITIES[code]
    listed = {}

    def is_listed():
        listed.clear()
        listed.update({(one.code, one.severity): one for one in site.listed()})
        return wanted in listed or f"no {wanted} in {[*listed.values()]}"

    await eventually(is_listed, equals=True)
    if everywhere:
        await eventually(lambda: outputs_without(site.config, *wanted), equals=[], pause_s=5, timeout_s=120)
    return listed[wanted]


async def comes_in_gauge(site, code):
    async def is_counted():
        return (code, SEVERITIES[code]) in await gauge(site.config)

    await eventually(is_counted)


async def healthy(*sites):
    for site in sites:
        await eventually(site.listed, equals=[])
        await eventually(lambda site=site: gauge(site.config), equals=[])


def reload(site, **changes):
    """Reload the site's first settings with these changes."""
    site.gateway.reloads.reload(lambda: replace(site.config, **changes))


async def restart(site, **changes):
    await site.stop()
    await site.start(**changes)
    await asyncio.sleep(PUBLISH_EVERY_S)  # a problem that has survived is listed again by then


async def run(site, command, *words):
    ended = await run_here(command.main, *words, "--redis", site.config.redis)
    assert ended.code == 0


async def paste(site, problem, start, **placeholders):
    """Run the command of a problem's remedy that begins with `start`."""
    words = offered(problem.remedy, start, **placeholders)
    ended = await run_here(main, *words[1:], "--redis", site.config.redis)
    assert ended.code == 0, ended


async def acknowledge(site, code):
    """Wait for a problem, and run the acknowledgement that it offers.

    An offer covers only what the status has counted. One event can be counted in several steps, as when both the
    status and the dequeuing notice a rollback, so the offer is read after the stepped clock has passed them all.
    """
    await comes(site, code)
    await asyncio.sleep(30)
    await paste(site, await comes(site, code, everywhere=False), "rmb-peer dead acknowledge")


async def manage(network, *words):
    code, _, errors = await network.primary.now.command(*words)
    assert code == 0, errors


async def pop(site, name="replies"):
    return json.loads(await eventually(lambda: site.redis.rpop(name)))


async def serve(site, command):
    """Respond to one request, and return its payload."""
    request = await pop(site, keys.command_list(command))
    await site.redis.lpush(request["ret"], json.dumps({"ref": request["ref"], "dst": request["src"], "json": "done"}))
    return request.get("json")


async def call(caller, name, callee):
    await caller.send(name, "price", ret="prices")
    await serve(callee, "price")
    response = await pop(caller, "prices")
    assert not response["err"]


async def subscribe(site, topic, **fields):
    await site.redis.lpush(keys.SUBSCRIPTIONS, json.dumps({"ver": 1, "top": topic, "ret": topic} | fields))


async def publish(site, topic, *payloads):
    await site.redis.lpush(keys.PUBLICATIONS, *(json.dumps({"top": topic, "json": one}) for one in payloads))

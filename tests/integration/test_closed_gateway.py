"""A real gateway whose last own site leaves its rules, and what the commands say about who may call it."""

import json
import os
import signal
from contextlib import AsyncExitStack

import pytest

from tests.integration.test_network_groups import Network
from tests.support.named_network import named_relay
from tests.support.processes import run_peer
from tests.support.programs import Program, running
from tests.support.waiting import until, until_slowly

pytestmark = pytest.mark.release

RULES = 'allow = ["@support:status"]\n[group]\nsupport = [%s"helpdesk@globex"]'
CLOSED = "own sites may call nothing; helpdesk@globex may call status"
OPEN = "every own site may call every command; helpdesk@globex may call status"


async def test_the_gateway_stays_closed_until_the_settings_open_it(tmp_path):
    async def error_code():
        await lisbon.push(office.twin, cmd="rmb.version")
        return ((await lisbon.pop())["err"] or {}).get("code")

    async def shows(*texts):
        out = (await run_peer("status", "--redis", office.store.url)).out.decode()
        return all(text in out for text in texts)

    async def reload(text):
        file.write_text(text)
        office.gateway.events.clear()
        os.kill(office.gateway.pid, signal.SIGHUP)
        await office.gateway.event("configuration reloaded")

    (file := tmp_path / "office.toml").write_text(RULES % '"lisbon", ')
    async with named_relay(tmp_path / "relay") as relay, AsyncExitStack() as stack:
        net = Network(relay, tmp_path, stack)
        lisbon, office = await net.site("lisbon"), await net.site("office", "--config", str(file))
        serve = Program("rmb_peer", "serve", "pg", "--tcp", "1", "--redis", office.store.url)
        await stack.enter_async_context(running(serve))
        await reload(RULES % "")
        assert await error_code() == 403
        await office.redis.delete("rmb:closed", "rmb:status:live")  # as after a rollback
        await until(lambda: office.redis.exists("rmb:closed"))
        await until(lambda: json.loads(file.with_suffix(".pins.json").read_text()).get("closed"))
        await office.gateway.kill()
        await office.redis.delete("rmb:closed")
        await office.gateway.start()
        assert await error_code() == 403
        await until_slowly(lambda: shows(CLOSED, "stays closed", 'own-sites = "deny"'))
        assert not [line for line in serve.events if "advice" in line]

        await reload('own-sites = "allow"\ndeny = ["@contracters:*"]\n' + RULES % "")
        warning = await serve.event("every site that no rule denies may connect to this service")
        assert 'allow = ["SITE:pg"]' in warning["advice"]
        await until_slowly(lambda: shows(OPEN, "denies nobody"))
        assert await error_code() is None

        flags = ["--config", str(file), "--registry", net.registry, "--relay", relay.url, "--redis", office.store.url]
        flags += ["--mnemonic", net.secrets["office"]]
        assert f"# access: {OPEN}" in (await run_peer("check-config", *flags)).out.decode()
        found = {one["what"]: one for one in json.loads((await run_peer("doctor", "--json", *flags)).out)}
        assert found["access"]["text"].startswith(OPEN) and found["deny rules"]["result"] == "wrong"

"""The npm package, installed from its tarball with the commands of its README."""

import json
import re

import pytest

from tests.clients.behaviours import BEHAVIOURS
from tests.clients.calling import failure
from tests.clients.languages import Language
from tests.clients.serving import one_way_error
from tests.support.ports import server_port
from tests.support.processes import ROOT
from tests.support.services import valkey
from tests.support.waiting import until
from tests.workers.toolchains import QUICK_NPM

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900), pytest.mark.asyncio(loop_scope="module")]

_README = (ROOT / "clients/node/README.md").read_text(encoding="utf-8")
_INSTALL = re.findall(r"(?m)^npm .*", _README)
LANGUAGE = Language(
    "node",
    probe="type node npm",
    build=" && ".join((QUICK_NPM, *_INSTALL)),
    driver="node driver.mjs",
    replaces_invalid_text=True,
)


@pytest.mark.parametrize("behaviour", BEHAVIOURS)
async def test_behaviour(bench, behaviour):
    await bench.check(behaviour)


async def test_the_linter_passes(project):
    await project.run('npm run --prefix "$CHECKOUT/clients/node" lint')


async def test_commonjs_and_modules_share_the_classes_and_start_nothing(project):
    same = "import('rmb-peer').then((module) => assert.equal(module.RmbError, require('rmb-peer').RmbError))"
    await project.run(f'''node -e "{same}.then(() => assert(!process.listenerCount('SIGTERM')))"''')


async def test_the_readme_sends_many_messages_in_order(bench, project):
    code = re.search(r"(?s)## Send many .*?```js\n(.*?)```", _README)[1].replace("office", "lisbon")
    program = f'import {{ Client }} from "rmb-peer"; const client = new Client(); {code} await client.close();'
    (project.directory / "many.mjs").write_text(program)
    assert await bench.orders_of("node many.mjs") == list(range(200))


async def test_the_readme_tests_without_a_network(project):
    (project.directory / "readme.mjs").write_text(re.search(r"(?s)## Test .*?```js\n(.*?)```", _README)[1])
    await project.run("node readme.mjs")


async def test_values_urls_and_classes_of_a_second_bundle(project):
    bundle = "node_modules/.bin/esbuild ./node_modules/rmb-peer --bundle --minify --platform=node --outfile=second.cjs"
    await project.run(f"{bundle} && node offline.mjs")


async def test_workers_with_a_wrong_clock_a_timeout_or_an_outage(bench):
    program = await bench.start("node handlers.mjs", RMB_REDIS=bench.porto.direct_url)
    assert await program.end() == 0, str(program)


async def test_a_bundled_express_application_calls(bench, project):
    await project.run("node_modules/.bin/esbuild app.mjs --bundle --platform=node --outfile=../bundle/app.js")
    await bench.serve()
    port = server_port()
    server = await bench.start("node ../bundle/app.js", PORT=str(port))
    await server.until("listening")
    fetch = f"fetch('http://127.0.0.1:{port}/washer').then((page) => page.text()).then(console.log)"
    assert '"washer"' in await project.run(f'node -e "{fetch}"')


async def test_an_older_gateway_gives_an_error_that_says_so(project, tmp_path):
    attempts = "[new rmb.Client().call('porto', 'work'), rmb.serve('work', String)]"
    program = f"rmb = require('rmb-peer'); Promise.any({attempts}).catch((all) => {{ throw all.errors.join() }})"
    async with valkey(tmp_path, port=0) as (server, redis):
        await redis.set("rmb:worker-script", 'local VERSION = "0123456789abcdef" -- can retry, libraries\n')
        output = await project.run(f'! RMB_REDIS={server.url} node -e "{program}"')
    assert output.count("RmbError: the gateway is too old") == 2


async def test_a_large_json_value_arrives_unchanged(bench):
    await bench.serve()
    rows = "Array.from({ length: 1000 }, (_, id) => ({ id, price: '5 €' }))"
    call = "new (require('rmb-peer').Client)().call('porto', 'work', { do: 'json', value })"
    program = f"value = {rows}; {call}.then((result) => process.exit(assert.deepStrictEqual(result, value)))"
    terminal = await bench.start(f'node -e "{program}"')
    assert await terminal.end() == 0, str(terminal)


async def test_the_lock_file_names_no_registry():
    assert '"resolved"' not in (ROOT / "clients/node/package-lock.json").read_text(encoding="utf-8")


async def test_a_twin_id_may_be_a_string_from_the_command_line(bench):
    twin = int(await until(lambda: bench.porto.redis.hget("rmb:status", "twin")))
    call = "client.call(process.argv[1], 'upper', 'hello').then(console.log).then(() => client.close())"
    program = await bench.start(f"""node -e "client = new (require('rmb-peer').Client)(); {call}" {twin}""")
    request = json.loads(await until(lambda: bench.porto.redis.rpop("msgbus.upper")))
    await bench.respond(request, json=request["json"].upper())
    assert (await program.end(), program.output) == (0, "HELLO\n")


async def test_a_retry_with_a_delay_of_null_has_the_default_delay(bench):
    await bench.open(bench.lisbon.url)
    assert await bench.work("retry", None) == {"result": 2}


async def test_a_payload_that_json_would_empty_is_rejected(bench):
    values = "[new Blob(['a']), new Map([[1, 2]]), new Set([1]), Promise.resolve(1)]"
    send = "(value) => assert.rejects(client.send('porto', 'unserved', value), { code: 400 })"
    terminal = await bench.start(f'''node -e "client = new (require('rmb-peer').Client)(); {values}.map({send})"''')
    assert await terminal.end() == 0, str(terminal)


@pytest.mark.parametrize(("method", "time"), [("send", "new Date('six')"), ("send", "1e12"), ("call", "new Date()")])
async def test_an_unusable_time_is_not_ignored(bench, method, time):
    send = f"new (require('rmb-peer').Client)().{method}('porto', 'unserved', 1, {{ notBefore: {time} }})"
    terminal = await bench.start(f'node -e "assert.rejects({send}, /notBefore/)"')
    assert await terminal.end() == 0, str(terminal)


async def test_only_sending_a_file_needs_statfs(bench):
    """Node has it since 18.15."""
    send = "new rmb.Client().send('porto', 'unserved', 1, { file: 'driver.mjs' })"
    check = f"assert.rejects({send}, /Node 18.15/).then(() => process.exit())"
    program = f"delete fs.promises.statfs; import('rmb-peer').then((rmb) => {check})"
    terminal = await bench.start(f'node -e "{program}"')
    assert await terminal.end() == 0, str(terminal)


async def test_an_invalid_keep_is_named(bench):
    send = "new (require('rmb-peer').Client)().send('porto', 'unserved', 1, { keepSeconds: NaN })"
    terminal = await bench.start(f'node -e "assert.rejects({send}, /keepSeconds/)"')
    assert await terminal.end() == 0, str(terminal)


async def test_an_observable_is_neither_a_result_nor_finished_work(bench):
    await bench.serve()
    await bench.open(bench.lisbon.url)
    assert await one_way_error(bench, "observable") is not None
    assert failure(await bench.work("observable")) == (500, True)
    assert await one_way_error(bench, "subscriber") is None

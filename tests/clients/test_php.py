"""The Composer package, installed with the commands of its README. The project has Packagist turned off."""

import asyncio
import json
import re
from functools import partial

import pytest

from tests.clients.behaviours import BEHAVIOURS
from tests.clients.languages import Language
from tests.support.ports import server_port
from tests.support.processes import ROOT
from tests.support.waiting import NEVER_S, until
from tests.workers.site import kill

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900), pytest.mark.asyncio(loop_scope="module")]

README = (ROOT / "clients/php/README.md").read_text(encoding="utf-8")
INSTALL, CALL, MANY, SERVE, TEST = re.findall(r"```\w+\n(.*?)```", README, re.S)
COMPOSER = 'export COMPOSER_HOME="$PWD/.composer" COMPOSER_NO_INTERACTION=1 COMPOSER_DISABLE_NETWORK=1'
LANGUAGE = Language(
    "php",
    probe="php --ri redis && type composer",
    build=" && ".join([COMPOSER, *INSTALL.splitlines()]),
    driver="php driver.php",
    concurrent=False,
)


@pytest.mark.ci_rows("json_arrives_unchanged")
@pytest.mark.parametrize("behaviour", BEHAVIOURS)
async def test_behaviour(bench, behaviour):
    await bench.check(behaviour)


async def test_the_linters_pass(project):
    await project.require("type phpcs phpmd")
    linters = "composer validate --strict && phpcs && phpmd src text unusedcode"
    await project.run(f'{COMPOSER} && cd "$CHECKOUT/clients/php" && {linters}')


@pytest.mark.release
async def test_a_web_request_uses_the_package_and_the_example(bench, project):
    await bench.serve()
    address = f"127.0.0.1:{server_port()}"
    server = await bench.start(f"php -S {address} index.php")
    await server.until("started")
    for text in ("first", "second"):
        page = await project.run(f"""php -r 'readfile("http://{address}/?text={text}");'""")
        assert json.loads(page) == [text, text, True]
    await kill(server)


@pytest.mark.release
async def test_the_programs_of_the_readme_work(bench, project):
    (project.directory / "call.php").write_text(CALL.replace("office", "lisbon"))
    (project.directory / "serve.php").write_text(SERVE)
    worker = await bench.start("php serve.php")
    caller = await bench.start("php call.php")
    assert await caller.end() == 0 and caller.output == "HELLO", str(caller)
    await kill(worker)


@pytest.mark.release
async def test_the_readme_sends_many_messages_in_order(bench, project):
    (project.directory / "many.php").write_text(MANY.replace("office", "lisbon"))
    assert await bench.orders_of("php many.php") == list(range(200))


@pytest.mark.release
async def test_the_readme_tests_without_a_network(project):
    (project.directory / "test.php").write_text(TEST)
    assert await project.run("php test.php") == "HI, shop\nHI, test"


@pytest.mark.release
async def test_a_fake_client_lists_requests_and_returns_errors(project):
    program = """require "vendor/autoload.php";
        $client = new RmbPeer\\FakeClient(["fail" => fn () => throw new RmbPeer\\ServiceError(409, "taken")]);
        echo $client->callMany(["a", "b"], "fail", timeout: 1)[1]->error->getCode(), $client->send("c", "other")->stage;
        echo implode(array_column($client->requests, "site"));"""
    assert await project.run(f"php -r '{program}'") == "409acceptedabc"


@pytest.mark.release
async def test_commands_take_turns_and_each_wakes_an_idle_worker(bench):
    await bench.open(bench.lisbon.url)
    for command, count in (("a", 4), ("c", 2)):
        request = json.dumps({"cmd": command, "dst": "porto", "json": 0, "ret": "turns", "exp": NEVER_S})
        await bench.lisbon.redis.lpush("msgbus.system.local", *[request] * count)
        await until(partial(bench.porto.redis.llen, f"msgbus.{command}"), equals=count)
    worker = await bench.start("exec php several.php", RMB_REDIS=bench.porto.direct_url)
    await worker.until("acacaa")
    outcome = await bench.ask("call", command="b", json=NEVER_S, need_worker=True)
    assert outcome["error"]["code"] == 504
    for command in "cbba":
        assert await bench.ask("call", command=command, json=0, need_worker=True) == {"result": command}
    worker.process.terminate()
    assert await worker.end() == 0, str(worker)


@pytest.mark.release
@pytest.mark.parametrize("timeout", ["", str(NEVER_S)])
async def test_a_signal_during_a_failing_query_stops_a_console_command(bench, timeout):
    async def stop_and_fail(reader, writer):
        await reader.readline()
        worker.process.terminate()
        writer.close()

    worker = await bench.start("exec php console.php", TIMEOUT_SECONDS=timeout)
    port = server_port()
    async with await asyncio.start_server(stop_and_fail, "127.0.0.1", port):
        request = {"cmd": "query", "dst": "lisbon", "json": port, "keep": 3600}
        await bench.lisbon.redis.lpush("msgbus.system.local", json.dumps(request))
        assert await worker.end() == 0 and "RedisException" in worker.output, str(worker)


@pytest.mark.release
async def test_a_generator_is_not_sent_as_an_empty_object(bench):
    send = '(new RmbPeer\\Client())->send("porto", "unserved", (fn () => yield 1)());'
    program = await bench.start(f"""php -r 'require "vendor/autoload.php"; {send}'""")
    assert await program.end() != 0 and "iterator_to_array" in program.output, str(program)


@pytest.mark.release
@pytest.mark.parametrize(("function", "warnings"), [("proc_open", 1), ("proc_get_status", 0)])
async def test_a_worker_serves_without_a_function_and_says_if_it_cannot_renew(bench, project, function, warnings):
    (project.directory / "serve.php").write_text(SERVE.replace("upper'", "plain'", 1))
    (project.directory / "call.php").write_text(CALL.replace("office", "lisbon").replace("upper", "plain"))
    worker = await bench.start(f"exec php -d disable_functions={function} serve.php 2> errors")
    caller = await bench.start("php call.php")
    assert await caller.end() == 0 and caller.output == "HELLO", str(caller)
    assert (project.directory / "errors").read_text().count("needs proc_open") == warnings
    await kill(worker)

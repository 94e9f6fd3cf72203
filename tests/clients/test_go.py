"""The Go module, installed with the commands of its README."""

import base64
import json
import re
import time

import aiohttp
import pytest

from tests.clients.behaviours import BEHAVIOURS
from tests.clients.languages import Language
from tests.clients.own_redis import give_job, own_redis
from tests.support.ports import server_port
from tests.support.processes import ROOT
from tests.support.services import valkey
from tests.support.waiting import until
from tests.workers.toolchains import GO, GO_BUILD

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900), pytest.mark.asyncio(loop_scope="module")]

README = (ROOT / "clients/go/README.md").read_text(encoding="utf-8")
INSTALL = " && ".join(re.search(r"```sh\n(.*?)```", README, re.S)[1].splitlines())
LANGUAGE = Language(
    "go",
    probe="go version",
    build=f"{INSTALL} && {GO_BUILD} -o bin/ ./...",
    driver="bin/driver",
    replaces_invalid_text=True,
)


@pytest.mark.ci_rows("json_arrives_unchanged")
@pytest.mark.parametrize("behaviour", BEHAVIOURS)
async def test_behaviour(bench, behaviour):
    await bench.check(behaviour)


@pytest.mark.release
async def test_the_deadline_is_by_the_workers_clock(bench, tmp_path):
    """This Redis has no gateway that would correct its clock, which is 1,000 s ahead."""
    async with valkey(tmp_path, port=0) as (server, redis):
        script = await bench.porto.redis.get("rmb:worker-script")
        await redis.mset({"rmb:worker-script": script, "rmb:expiry-clock": 1000})
        payload = base64.b64encode(b'{"do": "deadline"}').decode()
        began_s = time.time()
        fields = {"ver": 1, "ref": "r", "src": "7", "cmd": "work", "exp": 600, "dat": payload, "tag": None}
        fields |= {"ret": "msgbus.system.reply", "shm": "application/json", "now": int(began_s) + 1000}
        await redis.lpush("msgbus.work", json.dumps(fields, separators=(",", ":")))
        await bench.replace_worker(server.url)
        response = await until(lambda: redis.rpop("msgbus.system.reply"))
        await bench.stop_worker()
    assert began_s + 590 < json.loads(response)["json"] < began_s + 610


@pytest.mark.release
async def test_a_stop_does_not_give_back_a_started_request_whose_response_is_unsent(bench):
    """The janitor must requeue it, because only that counts the attempt."""
    async with own_redis(bench) as servers:
        redis = servers.primary.client
        await redis.set("msgbus.system.reply", "no list, so every response fails")
        await give_job(redis, "unsent")
        worker = await bench.start_worker(servers.url)
        await until(lambda: bench.runs("unsent"))
        worker.process.terminate()
        assert await worker.end() != 0
        assert await redis.keys("rmb:lease:*")
        assert not await redis.exists("msgbus.work")


@pytest.mark.parametrize("module", ["clients/go", "examples/go"])
async def test_the_linters_pass(project, module):
    await project.run(f'cd "$CHECKOUT/{module}" && {GO} vet -trimpath ./...')
    assert await project.run(f'"$(go env GOROOT)/bin/gofmt" -l "$CHECKOUT/{module}"') == ""


@pytest.mark.release
async def test_the_code_in_the_readme_compiles_and_its_test_runs(project):
    *blocks, fake = re.findall(r"```go\n(.*?)```", README, re.S)
    code = "".join(blocks)
    imports = '"context"; "errors"; "fmt"; "os"; "os/signal"; "strings"; "sync"; "syscall"; "rmb-peer/rmb"'
    source = f"package main\nimport ({imports})\nfunc run(ctx context.Context) error {{\n{code}}}\n"
    source += f"func main() {{\nctx := context.Background()\n{fake}}}\n"
    (project.directory / "readme.go").write_text(source)
    await project.run(f"{GO_BUILD} readme.go")
    assert await project.run("./readme") == "HELLO <nil>\n"


@pytest.mark.release
async def test_the_readme_sends_many_messages(bench, project):
    code = re.search(r"(?s)## Send many .*?```go\n(.*?)```", README)[1].replace("office", "lisbon")
    source = 'package main\nimport ("context"; "fmt"; "sync"; "rmb-peer/rmb")\n'
    source += f"func run(ctx context.Context, client *rmb.Client) error {{\n{code}return nil\n}}\n"
    source += 'func main() {\nclient, _ := rmb.NewClient("")\n'
    source += "if err := run(context.Background(), client); err != nil { panic(err) }\n}\n"
    (project.directory / "many.go").write_text(source)
    await project.run(f"{GO_BUILD} many.go && rm many.go")
    assert sorted(await bench.orders_of("./many")) == list(range(200))


@pytest.mark.release
async def test_the_fake_agrees_with_the_client(project):
    assert (await project.run("bin/fake")).splitlines() == [
        'key="order-17" trace="t" left=168h0m0s',
        'key="" trace="" left=1h0m0s',
        'key="" trace="t" left=30s',
        'key="" trace="" left=1m0s',
        "cancelled before: 499 ran=false cause=true",
        "expired before: 503 ran=false cause=true",
        "cancelled meanwhile: 499 ran=true cause=true",
        "expired meanwhile: 408 ran=true cause=true",
        "signal=<nil> limited=false endless=true",
        "<nil> true true",
        "signal=<nil> limited=true endless=true",
    ]


@pytest.mark.release
async def test_a_web_server_calls_a_site(bench):
    await bench.serve()
    port = server_port()
    server = await bench.start("bin/web", PORT=str(port))
    await server.until("listening")
    async with aiohttp.ClientSession(f"http://127.0.0.1:{port}") as session:
        async with session.post("/", json={"do": "text", "value": "5 €"}) as response:
            assert (response.status, await response.text()) == (200, "5 €")
        async with session.post("/", json={"do": "fail", "value": "sold out"}) as response:
            assert (response.status, await response.text()) == (422, "sold out\n")

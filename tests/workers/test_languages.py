"""The workers and clients of examples/, with their real libraries. The languages run side by side, one at each site."""

import asyncio
import json
import os
import re
import shlex
import shutil
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from tests.support.lean_processes import download_environment
from tests.support.ports import CLOSED
from tests.support.processes import ROOT
from tests.support.replicated import Sentinel
from tests.support.terminal import Terminal
from tests.workers import checks
from tests.workers.checks import CHECKS, failure_of
from tests.workers.site import OTHER_USER, QUEUE, Site, kill, relay
from tests.workers.toolchains import GO_BUILD, QUICK_JVM, QUICK_NPM

pytestmark = [pytest.mark.release, pytest.mark.timeout(900)]


@dataclass(frozen=True)
class Language:
    """Shell lines. `probe` succeeds if the toolchain is installed, where the user who needs it can run it."""

    probe: str
    build: str
    worker: str
    client: str
    renews: bool = True


_JAVA = f"java {QUICK_JVM} -cp 'target:target/dependency/*'"
LANGUAGES = {
    "node": Language(
        f"type npm && {OTHER_USER}node -v", f"{QUICK_NPM} && npm ci", "node worker.mjs", "node client.mjs"
    ),
    "go": Language("go version", f"{GO_BUILD} -o bin/ ./...", "bin/worker", "bin/client"),
    "java": Language(
        f"type mvn javac && {OTHER_USER}java -version",
        f'export JAVA_TOOL_OPTIONS="$JAVA_TOOL_OPTIONS {QUICK_JVM}" && mvn -q -B'
        " && javac -cp 'target/dependency/*' -d target *.java",
        f"{_JAVA} Worker",
        f"{_JAVA} Client",
    ),
    "php": Language(f"{OTHER_USER}php --ri redis", "true", "php worker.php", "php client.php", renews=False),
}
EXPORTS = {"node": "node exports.mjs", "go": "bin/client", "java": f"{_JAVA} Exports", "php": "php exports.php"}
"""The programs in exports/, which use each example's `call` with the timeout in `EXP`."""

BAD_RESULTS = {
    "node": ("worker.mjs", 'if (job.text === "bad") return new Map([[1, 2]]);'),
    "go": ("worker/main.go", 'if job.Text == "bad" { return handle, nil }'),
    "java": (
        "Worker.java",
        'if (job.optString("text").equals("bad")) return job.put("loop", job);'
        "record Point(int x, String name) {}"
        'if (job.optString("text").equals("record")) return Map.of("points", List.of(new Point(1, null)));',
    ),
    "php": ("worker.php", "if ($job['text'] === 'bad') return NAN;"),
}
"""A line for each handler, with a result that its JSON library rejects. Java's can also return a record."""

NAIVE_FAILURES = {
    checks.lost_reply_with_the_request: "the handler ran 0 times instead of 1",
    checks.failing_handler: "ended",
    checks.backlog_in_order: "the handler ran ['backlog-19', 'backlog-18'",
    checks.job_longer_than_its_lease: "the lease was not renewed",
    checks.kill_9: "the handler ran 1 times instead of 2",
    checks.odd_payloads: "ended",  # last: it leaves such payloads in the list
}


def printed_strings(terminal):
    """A client's results. It may log a failed read after them."""
    return [json.loads(line) for line in terminal.output.splitlines() if line.startswith('"')]


async def call(client, site, job, text="5 €", seconds=0):
    payload = json.dumps({"id": job, "text": text, "seconds": seconds}, ensure_ascii=False)
    return await site.start(f"{client} {site.name} upper {shlex.quote(payload)}")


async def client_reconnects_and_prints_the_result(client, site):
    await site.kill_worker()
    terminal = await call(client, site, "called", 'a "b" €')

    async def waiting():
        return {
            one["id"] for one in await site.redis.client_list() if one["user"] == "app-shop" and "b" in one["flags"]
        }

    async def waits_again():
        return (now := await waiting()) and not now & before

    await terminal.until(lambda: site.redis.llen(QUEUE))
    await terminal.until(waiting)
    before = await waiting()
    site.line.cut()
    await terminal.until(waits_again)
    await site.start_worker()
    assert await terminal.end() == 0, str(terminal)
    assert printed_strings(terminal) == ['A "B" €']
    assert site.runs("called") == ["called"]


async def client_does_not_send_twice(client, site):
    await site.kill_worker()  # otherwise the response can overtake the error
    site.line.lose_reply_to = b"sent-once"
    terminal = await call(client, site, "sent-once")
    assert await terminal.end() == 1, str(terminal)
    await site.start_worker()
    await site.settle()
    assert site.runs("sent-once") == ["sent-once"]


async def client_reports_errors(client, site):
    terminal = await call(client, site, "wrong", text=[1])
    assert await terminal.end() == 1 and "error 500: " in terminal.output, str(terminal)
    terminal = await site.start(client)
    assert await terminal.end() == 2 and "usage: " in terminal.output, str(terminal)


async def exported_call(program, site, words, exp):
    terminal = await site.start(f"env EXP={exp} {program} {words}")
    assert await terminal.end() == 0, str(terminal)
    return terminal.output


async def exported_call_gets_the_gateways_timeout(program, site):
    for exp in (2, 8, 20):  # on a slow machine, a request can expire before it is sent
        output = await exported_call(program, site, f"{site.name} unserved", exp)
        if "error 504: " in output:
            break
    assert "error 504: " in output and "rmb-peer where" in output, output


async def exported_call_takes_a_group_and_no_timeout(program, site):
    assert '"HI"' in await exported_call(program, site, "@shops upper", exp=0)


async def client_logs_no_password(client, site):
    host = site.url.rpartition("@")[2]
    for url in (f"redis://shop:s3cret@{host}", f"redis+sentinel://shop:s3cret@{host},{host} "):
        terminal = await site.start(f"{client} {site.name} upper 1", url)
        assert await terminal.end() != 0 and "s3cret" not in terminal.output, str(terminal)


async def node_client_asks_the_sentinels(site):
    login, _, host = site.url.removeprefix("redis://").rpartition("@")
    sentinel = Sentinel(site.home / "sentinel", [f"sentinel monitor main {host.replace(':', ' ')} 2"])
    await sentinel.start()
    try:
        url = f"redis+sentinel://{login}@127.0.0.1:{CLOSED},127.0.0.1:{sentinel.port}/main"
        payload = shlex.quote(json.dumps({"id": "found", "text": "found", "seconds": 0}))
        terminal = await site.start(f"node client.mjs {site.name} upper {payload}", url)
        assert await terminal.end() == 0 and printed_strings(terminal) == ["FOUND"], str(terminal)
    finally:
        await sentinel.client.aclose()
        await sentinel.kill()


async def node_client_parses_json_of_any_content_type(site):
    terminal = await site.start(f"node client.mjs {site.name} typed 1")
    await terminal.until(lambda: site.redis.llen("msgbus.typed"))
    request = json.loads(await site.redis.rpop("msgbus.typed"))
    response = {"ver": 1, "now": 0, "ref": request["ref"], "dst": request["src"], "dat": request["dat"]}
    await site.redis.lpush("msgbus.system.reply", json.dumps(response | {"shm": "text/plain"}))
    assert await terminal.end() == 0 and "1" in terminal.output.splitlines(), str(terminal)


async def client_reads_from_a_full_redis(client, site):
    site.line.full_at = b"blmove"
    terminal = await call(client, site, "full")
    assert await terminal.end() == 0, str(terminal)
    assert printed_strings(terminal) == ["5 €"]


async def client_sets_now_by_the_gateways_clock(client, site):
    earliest_s, _ = await site.redis.time()
    terminal = await call(client, site, "stamped")
    assert await terminal.end() == 0, str(terminal)
    latest_s, _ = await site.redis.time()
    (sent,) = (sent for sent in site.line.sent.values() if b"msgbus.system.local" in sent)
    now = re.search(rb'"now":(\d+)', sent)
    assert (
        now and earliest_s <= int(now[1]) <= latest_s + 2 and b"rmb:expiry-clock" in b"".join(site.line.sent.values())
    )


async def slow_calls_delay_no_other(client, site):
    """The test is the service, and responds to the newest call while all others wait."""
    await site.kill_worker()
    site.line.repair()
    terminal = await site.start(f"{client} {site.name} held {{1..100}}")

    async def have_arrived():
        return await site.redis.llen("msgbus.held") == 100

    await terminal.until(have_arrived)
    for index, request in enumerate(map(json.loads, await site.redis.lpop("msgbus.held", 100))):
        response = {"ref": request["ref"], "dst": request["src"], "json": -request["json"]}
        await site.redis.lpush("msgbus.system.reply", json.dumps(response))
        if index == 0:
            await terminal.until(f"{response['json']}\n")
    assert await terminal.end() == 0, str(terminal)
    assert sorted(map(int, re.findall(r"(?m)^-\d+$", terminal.output))) == list(range(-100, 0))
    assert len(site.line.sent) <= 2, f"the client used {len(site.line.sent)} connections"


async def closed_client_does_not_reconnect(site):
    """The client is closed while it reads its reply list."""
    await site.kill_worker()
    site.line.repair()
    site.line.silent_at = b"\r\nread\r\n"
    terminal = await site.start(f"{EXPORTS['java'].replace('Exports', 'Closing')} {site.name}")
    assert await terminal.end() == 0, str(terminal)
    assert len(site.line.sent) == 2, f"the client used {len(site.line.sent)} connections"


async def result_that_is_not_json(site):
    await site.send("bad")
    await site.expect("bad", result=500)


async def request_is_not_sent_back(site):
    await site.send("padded", json={"id": "padded", "text": "padded", "padding": "x" * 60_000})
    await site.expect("padded")
    assert sum(map(len, site.line.sent.values())) < 60_000


async def payload_only_in_dat(site):
    await site.send("huge", json={"id": "huge", "text": "huge", "padding": "x" * 2**23})
    await site.expect("huge")


async def expect_an_upload(site, job, size):
    await site.send(job, text="x" * size)
    await site.until(lambda: site.redis.llen(f"answers.{job}"))
    await site.expect(job, result="X" * size)


async def slow_upload(site):
    async with site.worker_on_a_narrow_line() as line:
        line.seconds_per_byte = 1 / 200_000
        await expect_an_upload(site, "slow-upload", 2_000_000)  # for longer than the 8 s of silence
        assert line.was_overtaken, "the renewals waited for the upload"


async def stalled_upload(site):
    async with site.worker_on_a_narrow_line() as line:
        line.stalls = True
        await expect_an_upload(site, "stalled-upload", 5_000_000)  # more than a send buffer holds
        assert not line.stalls


async def record_as_result(site):
    await site.send("record")
    await site.expect("record", result={"points": [{"x": 1, "name": None}]})


async def exit_ends_the_heartbeat(site):
    (name,) = set(re.findall(rb"rmb:lease:([\w-]+):1:", b"".join(site.line.sent.values())))
    site.terminate_worker()
    await site.workers[-1].end()
    assert not await site.redis.exists(b"rmb:alive:" + name), "the worker still counts as running"


async def client_leaves_a_silent_connection(client, site):
    site.line.silent_with = b'"json":"unheard"'  # the response
    terminal = await call(client, site, "silence", "unheard")
    assert await terminal.end() == 0 and site.line.silent_with is None, str(terminal)
    assert printed_strings(terminal) == ["UNHEARD"]


async def client_leaves_nothing_in_redis(client, site):
    before = set(await site.redis.keys("answers.*"))
    terminal = await call(client, site, "tidy")
    assert await terminal.end() == 0, str(terminal)
    assert set(await site.redis.keys("answers.*")) <= before


async def client_leaves_a_demoted_primary(client, site):
    site.line.demoted_at = b"blmove"
    terminal = await call(client, site, "moved")
    assert await terminal.end() == 0 and site.line.demoted_at is None, str(terminal)


async def client_decodes_a_result_without_json(client, site):
    site.line.hides_json = True
    terminal = await call(client, site, "encoded")
    assert await terminal.end() == 0, str(terminal)
    assert printed_strings(terminal) == ["5 €"]


async def socket_login(client, site):
    await site.kill_worker()
    url = await site.add_socket_login()
    worker = await site.start(site.worker_command, url)
    caller = await site.start(f"""{client} {site.name} upper '{{"text":"hi"}}'""", url)
    try:
        assert await caller.end() == 0, str(caller)
    finally:
        await kill(worker)


WORKER_CHECKS = (
    result_that_is_not_json,
    request_is_not_sent_back,
    payload_only_in_dat,
    exit_ends_the_heartbeat,
    *CHECKS,
)
CLIENT_CHECKS = (
    client_reconnects_and_prints_the_result,
    client_does_not_send_twice,
    client_leaves_a_silent_connection,
    client_leaves_nothing_in_redis,
    client_leaves_a_demoted_primary,
    client_decodes_a_result_without_json,
    socket_login,
    client_reports_errors,
    client_logs_no_password,
    client_reads_from_a_full_redis,
    client_sets_now_by_the_gateways_clock,
)
EXPORT_CHECKS = (exported_call_gets_the_gateways_timeout, exported_call_takes_a_group_and_no_timeout)
CONCURRENT = ("node", "go", "java")
OWN_CHECKS = {
    "node": (slow_upload, node_client_asks_the_sentinels, node_client_parses_json_of_any_content_type),
    "go": (slow_upload,),
    "java": (stalled_upload, slow_upload, record_as_result, closed_client_does_not_reconnect),
}


async def examine(root, name, directory):
    """Return the failure, or None, of each check. Without the toolchain, return None."""
    source = "node" if name == "naive" else name
    language = LANGUAGES[source]
    shutil.copytree(ROOT / "examples" / source, directory)
    shutil.copytree(Path(__file__).with_name("exports") / source, directory, dirs_exist_ok=True)
    shutil.copytree(ROOT / "clients", directory.parents[1] / "clients")
    shell = partial(Terminal.start, directory=directory, variables=download_environment(), log=root / f"{name}.log")
    if await (await shell(language.probe)).end() != 0:
        return None
    steps = {one: partial(one, language.client) for one in CLIENT_CHECKS} | {one: one for one in WORKER_CHECKS}
    steps |= {one: partial(one, EXPORTS[source]) for one in EXPORT_CHECKS}
    if name in CONCURRENT:
        steps[slow_calls_delay_no_other] = partial(slow_calls_delay_no_other, language.client)
    steps |= {one: one for one in OWN_CHECKS.get(name, ())}
    path, line = BAD_RESULTS[source]
    worker = directory / path
    worker.write_text(worker.read_text().replace("real work\n", f"real work\n{line}\n"))
    if name == "naive":
        shutil.copy(Path(__file__).with_name("naive.mjs"), directory / "worker.mjs")
        steps = {one: one for one in NAIVE_FAILURES}
        language = replace(language, build=f"{language.build} --ignore-scripts")  # it does not need our library
    build = await shell(f"{language.build} && chmod -R a+rX ../..")
    async with Site(root, name, language.worker, directory, language.renews) as site:
        assert await build.process.wait() == 0, str(build)
        return {check: await failure_of(step, site) for check, step in steps.items()}


@pytest.fixture(scope="module")
def failures(tmp_path_factory):
    """A function from a language to the results of its checks."""
    root, names = tmp_path_factory.mktemp("workers"), (*LANGUAGES, "naive")

    async def examine_one(name):
        with TemporaryDirectory() as public:  # another user cannot enter pytest's directories
            return await examine(root, name, Path(public) / "examples" / name)

    async def examine_all():
        async with relay(root):
            return await asyncio.gather(*map(examine_one, names), return_exceptions=True)

    results = dict(zip(names, asyncio.run(examine_all()), strict=True))

    def of(name):
        if results[name] is None:
            end = pytest.fail if os.environ.get("REQUIRE_TOOLCHAINS") else pytest.skip
            end(f"no toolchain for {name}: see .ci/toolchains")
        if isinstance(results[name], BaseException):
            raise results[name]
        return results[name]

    return of


@pytest.mark.parametrize("check", [*WORKER_CHECKS, *CLIENT_CHECKS, *EXPORT_CHECKS])
@pytest.mark.parametrize("language", LANGUAGES)
def test_the_example_passes(failures, language, check):
    if failure := failures(language)[check]:
        pytest.fail(failure, pytrace=False)


@pytest.mark.parametrize(("language", "check"), [(name, one) for name, own in OWN_CHECKS.items() for one in own])
def test_the_example_passes_its_own_checks(failures, language, check):
    assert failures(language)[check] is None


@pytest.mark.parametrize("language", CONCURRENT)
def test_one_client_serves_concurrent_calls(failures, language):
    assert failures(language)[slow_calls_delay_no_other] is None


@pytest.mark.parametrize("check", NAIVE_FAILURES)
def test_a_naive_worker_fails(failures, check):
    assert NAIVE_FAILURES[check] in str(failures("naive")[check])

"""The Java library, installed as a jar into a Maven project."""

import json
import re
import ssl
from dataclasses import replace
from uuid import UUID

import pytest

from tests.clients.behaviours import BEHAVIOURS
from tests.clients.calling import failure
from tests.clients.connection_rules import outdated_or_dead_sentinel_neither_decides_nor_delays
from tests.clients.languages import Language
from tests.support.certificates import authority_pem, issue
from tests.support.processes import ROOT
from tests.support.tcp_proxy import TcpProxy
from tests.support.waiting import until
from tests.workers.toolchains import QUICK_JVM

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900), pytest.mark.asyncio(loop_scope="module")]

_MAVEN = f'MAVEN_OPTS="$MAVEN_OPTS {QUICK_JVM}" mvn -B -ntp'
_JAVA = f"java {QUICK_JVM} -Dfile.encoding=UTF-8 -Dstdout.encoding=UTF-8 -cp 'target/classes:target/dependency/*'"
LANGUAGE = Language(
    "java",
    probe="type mvn javac",
    build=f'(cd "$CHECKOUT" && {_MAVEN} -f clients/java install) && {_MAVEN}',
    driver=f"{_JAVA} Driver",
    replaces_invalid_text=True,
)


async def tls_verifies_the_certificate_and_its_name(bench):
    async def is_rejected():
        outcome = await bench.ask("call", json=1, timeout=1)
        return failure(outcome) == (503, False) and "SSLHandshakeException" in outcome["error"]["message"]

    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(*issue(1).write(bench.root, "redis"))
    authority = bench.new_path()
    authority.write_bytes(authority_pem())
    login = bench.lisbon.url.rpartition("@")[0].replace("redis:", "rediss:")
    target = bench.lisbon.line.target
    async with TcpProxy(target, tls=context) as named, TcpProxy(target, host="127.0.0.2", tls=context) as other:
        untrusted = f"{login}@127.0.0.1:{named.port}"
        misnamed = f"{login}@127.0.0.2:{other.port}?ssl_ca_certs={authority}"
        for url in (f"{untrusted}?ssl_ca_certs={authority}", f"{misnamed}&ssl_check_hostname=false"):
            assert not await bench.open(url)
            await bench.round_trip()
        for url in (untrusted, misnamed):
            assert not await bench.open(url)
            await until(is_rejected)
        await bench.close()


async def push_to_a_replica_goes_to_the_next_primary(bench):
    bench.lisbon.line.demoted_at = b"msgbus.system.local"
    await bench.round_trip()
    assert bench.lisbon.line.demoted_at is None
    await bench.round_trip()


@pytest.mark.ci_rows("json_arrives_unchanged")
@pytest.mark.parametrize(
    "behaviour", [*BEHAVIOURS, tls_verifies_the_certificate_and_its_name, push_to_a_replica_goes_to_the_next_primary]
)
async def test_behaviour(bench, behaviour):
    await bench.check(behaviour)


@pytest.mark.release
async def test_jedis_8_follows_the_sentinels(bench, monkeypatch):
    """It speaks RESP 3, in which a Sentinel's state is a map."""
    await bench.kill_programs()
    driver = LANGUAGE.driver.replace("target/classes", "target/jedis-8/*:target/classes")
    monkeypatch.setattr(bench, "language", replace(LANGUAGE, driver=driver))
    await bench.check(outdated_or_dead_sentinel_neither_decides_nor_delays)
    await bench.kill_programs()


async def test_the_linter_passes(project):
    await project.run(f'{_MAVEN} -f "$CHECKOUT/clients/java" checkstyle:check')


@pytest.mark.release
async def test_the_readme_works_and_a_closed_worker_lets_the_program_end(project, bench):
    readme = (ROOT / "clients/java/README.md").read_text(encoding="utf-8")
    (dependency,) = re.findall(r"```xml\n(.*?)```", readme, re.S)
    assert dependency in (project.directory / "pom.xml").read_text()
    call, _, serve, offline = re.findall(r"```java\n(.*?)```", readme.replace("office", "lisbon"), re.S)
    body = f"{{ {offline} }} {serve} {call} worker.close();"
    main = f"public static void main(String[] args) throws Exception {{ {body} }}"
    (project.directory / "App.java").write_text(f"import java.util.*; import rmbpeer.*; class App {{ {main} }}")
    terminal = await bench.start(f"{_JAVA} -ea App.java")
    assert await terminal.end() == 0 and "HELLO for lisbon" in terminal.output, str(terminal)


@pytest.mark.release
async def test_the_readme_sends_many_messages(project, bench):
    readme = (ROOT / "clients/java/README.md").read_text(encoding="utf-8")
    code = re.search(r"(?s)## Send many .*?```java\n(.*?)```", readme)[1].replace("office", "lisbon")
    imports = "import java.util.*; import java.util.concurrent.*; import rmbpeer.*;"
    main = f"public static void main(String[] args) throws Exception {{ {code} }}"
    (project.directory / "Many.java").write_text(f"{imports} class Many {{ {main} }}")
    assert sorted(await bench.orders_of(f"{_JAVA} Many.java")) == list(range(200))


@pytest.mark.release
async def test_futures_text_and_the_pool(bench):
    terminal = await bench.start(f"{_JAVA} Habits")
    await terminal.until(lambda: bench.lisbon.redis.llen("msgbus.unserved"))
    await bench.lisbon.redis.lpush("answers.habits", "cancel now")
    assert await terminal.end() == 0, str(terminal)
    assert terminal.output.splitlines()[-3:] == ["plain words", "not JSON", "499 false"]
    assert {"interrupted true", "timeout 504", "slept 1"} <= set(terminal.output.splitlines())


@pytest.mark.release
@pytest.mark.parametrize(
    ("slf4j", "line"),
    [
        ("dependency/slf4j-*", "ERROR rmbpeer.RmbWorker - the handler failed"),  # version 2, after rmb-peer in the pom
        ("slf4j-1.7/slf4j-*", "ERROR rmbpeer.RmbWorker - the handler failed"),
        ("slf4j-1.7/slf4j-api-*", "SEVERE: the handler failed"),  # no provider
    ],
)
async def test_the_application_chooses_its_logging(project, bench, slf4j, line):
    target = project.directory / "target"
    jars = [jar for jar in target.glob("dependency/*") if "slf4j" not in jar.name] + [*target.glob(slf4j)]
    terminal = await bench.start(_JAVA.replace("target/dependency/*", ":".join(map(str, jars))) + " Logs")
    assert await terminal.end() == 0 and "error 500" in terminal.output and line in terminal.output, str(terminal)


@pytest.mark.release
async def test_slf4j_comes_only_through_jedis(project):
    """Jedis's own pools need it."""
    tree = await project.run(f"{_MAVEN} dependency:tree -Dverbose")
    assert tree.count("slf4j-api:jar:1.7") == 1
    assert tree.index("jedis") < tree.index("slf4j-api:jar:1.7") < tree.index("org.json:json:jar:20240303")


@pytest.mark.release
async def test_a_value_is_encoded_whole_or_rejected(project):
    plain, *others = (await project.run(f"{_JAVA} Values")).splitlines()[-6:]
    times = ["1970-01-01T00:00:00", "12:00:00", "1970-01-01T00:00:00+01:00[Europe/Paris]"]
    assert json.loads(plain) == [{"item": None}, "a", "MONDAY", "1970-01-01", "PT0S", str(UUID(int=0)), [1], *times]
    assert others == ["rejected"] * 5


@pytest.mark.release
async def test_the_json_classes_of_spring_boot_tests_are_rejected(project):
    java = _JAVA.replace("target/classes", "target/android/*:target/classes")
    assert "exclude com.vaadin.external.google:android-json" in await project.run(f"! RMB_REDIS= {java} Habits")

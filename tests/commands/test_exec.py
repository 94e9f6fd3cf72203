"""How programs reach their site: `rmb-peer exec`, an application's URL in `RMB_REDIS`, and the default Redis."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from rmb_peer.cli import main
from rmb_peer.commands import app, backup, call, cancel, dead, queues, run, status, twin, where
from rmb_peer.commands.shared.bridge_file import BridgeFile
from rmb_peer.queues import keys
from rmb_peer.sdk import Client, NotTaken, Service
from tests.commands.test_site_directory import SETTINGS, make_site
from tests.support.ports import server_port
from tests.support.processes import ROOT, run_here
from tests.support.services import valkey
from tests.support.waiting import until

LOGIN = f"redis://app-shop:{'5e' * 24}@127.0.0.1:2"
WITHOUT_REDIS = SETTINGS.replace('redis = "embedded:2"\n', "")


@pytest.fixture(autouse=True)
def site(tmp_path_factory, monkeypatch):
    for name in [name for name in os.environ if name.startswith("RMB_")]:
        monkeypatch.delenv(name)
    here = tmp_path_factory.mktemp("s")  # short enough for a socket
    monkeypatch.chdir(here)
    return make_site(here / "rmb-gateway")


@pytest.fixture
def below(site, monkeypatch):
    (site.parent / "src/app").mkdir(parents=True)
    monkeypatch.chdir(site.parent / "src/app")


@pytest.fixture
def started(monkeypatch):
    """Return a function that runs `exec` in this process, and returns the program's words and variables."""

    def execvpe(_, words, variables):
        raise SystemExit((words, variables))

    def start(*words):
        with pytest.raises(SystemExit) as replaced:
            main(["exec", *words])
        return replaced.value.code

    monkeypatch.setattr("os.execvpe", execvpe)
    monkeypatch.setattr("signal.signal", lambda *_: None)
    monkeypatch.setattr("rmb_peer.commands.exec.check_site_database", lambda *_: None)  # it would connect
    return start


def real_exec(*words):
    command = [sys.executable, "-m", "rmb_peer", "exec", "--", *words]
    return subprocess.Popen(
        command, env=os.environ | {"PYTHONPATH": str(ROOT)}, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True
    )


@pytest.mark.slow
@pytest.mark.real_start
def test_the_program_takes_over_the_process_and_inherits_nothing_of_python(site, below):
    script = 'echo $$ "$RMB_REDIS" "$RMB_CONFIG"; ulimit -Hc; yes | true; exit 7'
    limit = subprocess.check_output(["sh", "-c", "ulimit -Hc"], text=True)
    with real_exec("sh", "-c", script) as program:
        expected = f"{program.pid} unix://{site}/store/valkey.sock {site}/gateway.toml\n{limit}"
        assert program.communicate() == (expected, "")  # with SIGPIPE ignored, `yes` prints an error
    assert program.returncode == 7


@pytest.mark.ci_rows("None-0-127-No such file")
@pytest.mark.slow
@pytest.mark.real_start
@pytest.mark.parametrize(
    ("content", "mode", "code", "reason"),
    [(None, 0, 127, "No such file"), ("#!/bin/sh\n", 0o644, 126, "chmod +x"), ("#!/bin/sh\r\n", 0o755, 126, "Windows")],
)
def test_a_program_that_cannot_start(content, mode, code, reason):
    if content:
        Path("job").write_bytes(content.encode())
        Path("job").chmod(mode)
    with real_exec("./job") as program:
        assert reason in program.communicate()[1]
    assert program.returncode == code


def test_flags_after_the_program_are_its_own(started):
    assert started("node", "--config", "x", "--", "-h")[0] == ["node", "--config", "x", "--", "-h"]


def test_the_nearest_site_is_used_unless_one_is_named(site, below, started):
    nearer = make_site(site.parent / "src")
    assert started("true")[1]["RMB_REDIS"] == f"unix://{nearer}/store/valkey.sock"
    assert started("--config", str(site), "true")[1]["RMB_REDIS"] == f"unix://{site}/store/valkey.sock"


@pytest.mark.parametrize("place", ["src", "src/app/rmb-gateway"])
async def test_no_site_above_takes_the_place_of_an_ignored_one(site, below, started, place):
    make_site(site.parent / place).chmod(0o777)
    assert (await run_here(main, "exec", "--", "true")).code == 2


async def test_a_site_that_others_can_change_is_not_used(site, below, caplog):
    site.chmod(0o777)
    ended = await run_here(main, "exec", "--", "true")
    assert (ended.code, "no site here or in a parent directory" in ended.err) == (2, True)
    assert f"other users can write to {site}" in caplog.text


@pytest.mark.parametrize(
    ("setting", "given", "expected"),
    [
        (
            'redis = "valkey://:a/b@127.0.0.1:1"\nredis-replicas = 1',
            LOGIN,
            "redis://:a%2Fb@127.0.0.1:1?replicas=1",
        ),
        ('redis = "redis://127.0.0.1:1"', "redis://:secret@127.0.0.1:1", "redis://:secret@127.0.0.1:1"),
        ("", LOGIN, LOGIN),
    ],
)
def test_the_url_of_an_own_redis(site, started, monkeypatch, setting, given, expected):
    make_site(site, f'mnemonic-file = "me.mnemonic"\n{setting}\n')
    monkeypatch.setenv("RMB_REDIS", given)
    assert started("true")[1]["RMB_REDIS"] == expected


ADMINISTRATIVE = [
    (status, []),
    (queues, []),
    (backup, ["file"]),
    (app, ["list"]),
    (twin, ["show", "7"]),
]


@pytest.mark.parametrize(("command", "words"), ADMINISTRATIVE)
def test_an_administrative_command_ignores_a_login(site, monkeypatch, command, words):
    monkeypatch.setenv("RMB_REDIS", LOGIN)
    assert command.build_parser().parse_args(words).redis == f"unix://{site}/store/valkey.sock"


@pytest.mark.parametrize(
    ("command", "words"), [(call, ["7", "echo"]), (cancel, ["--site", "7"]), (dead, ["list"]), (where, [])]
)
def test_a_command_that_a_login_may_run_uses_it(monkeypatch, command, words):
    monkeypatch.setenv("RMB_REDIS", LOGIN)
    assert command.build_parser().parse_args(words).redis == LOGIN


@pytest.mark.parametrize("has_default_redis", ["neither", "this", "other"])
@pytest.mark.parametrize(("command", "words"), [*ADMINISTRATIVE, (call, ["7", "echo"]), (None, [])])
def test_a_named_site_wins_over_the_one_from_exec(site, started, monkeypatch, command, words, has_default_redis):
    monkeypatch.setattr("rmb_peer.commands.shared.command_line.check_site_database", lambda *_: None)
    other = make_site(site.parent / "other")
    setting, url = "embedded:2", f"unix://{other}/store/valkey.sock"
    if has_default_redis == "this":
        make_site(site, WITHOUT_REDIS)
    elif has_default_redis == "other":
        make_site(other, WITHOUT_REDIS)
        setting = url = "redis://localhost:6379"
    for name, value in started("true")[1].items():
        monkeypatch.setenv(name, value)
    if command is None:
        assert run.load_gateway({"config": other}, None)[0].redis == setting
    else:
        assert command.build_parser().parse_args([*words, "--config", str(other)]).redis == url


@pytest.mark.parametrize("given", [LOGIN, "unix://{site}/store/valkey.sock"])
def test_the_gateway_and_the_bridge_ignore_an_applications_url(site, monkeypatch, given):
    monkeypatch.setenv("RMB_REDIS", given.format(site=site))
    assert run.load_gateway({}, None)[0].redis == "embedded:2"
    monkeypatch.setenv("RMB_REDIS", given.format(site=site))
    assert BridgeFile(site / "gateway.toml")._values()["redis"] == "embedded:2"


@pytest.mark.parametrize(
    ("settings", "given"),
    [
        (SETTINGS, "redis://app-gateway:own-password@127.0.0.1:1"),
        (SETTINGS, "unix:///run/another/valkey.sock"),
        (WITHOUT_REDIS, LOGIN),
    ],
)
def test_any_other_variable_still_decides_for_the_gateway(site, monkeypatch, settings, given):
    make_site(site, settings)
    monkeypatch.setenv("RMB_REDIS", given)
    assert run.load_gateway({}, None)[0].redis == given


async def test_the_gateway_names_the_site_above(site, below):
    assert f"To use the site {site}, put `rmb-peer exec --`" in (await run_here(main)).err


async def _call(redis):
    async with Client() as client:
        with pytest.raises(NotTaken):
            await client.call(7, "echo", timeout_s=0.05)


async def _serve(redis):
    service = Service()
    service.add("echo", lambda request: None)
    async with service:
        await until(lambda: redis.keys(keys.ALIVE_PREFIX + "*"))


async def _show_queues(redis):
    await run_here(main, "queues")


@pytest.mark.slow
async def test_the_default_redis_is_used_with_a_warning_until_a_gateway_has_used_it(site, below, monkeypatch, caplog):
    port = server_port()
    monkeypatch.setattr("rmb_peer.sdk.site_redis.REDIS_DEFAULT", f"redis://127.0.0.1:{port}")
    await run_here(main, "queues")
    assert f"no site is selected, so redis://127.0.0.1:{port} is used. To use the site {site}" in caplog.text
    async with valkey(site.parent / "own", port=port) as (_, redis):
        for warnings in (1, 0):
            for program in (_call, _serve, _show_queues):
                caplog.clear()
                await program(redis)
                assert caplog.text.count(f"the default Redis. To use the site {site}") == warnings, program
            await redis.set(keys.UID_KEY, "of a gateway")

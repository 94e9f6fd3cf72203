"""An installed worker gets its site's Redis, and another user's worker a login that ends with its service."""

# ruff: noqa: F811 (the fixture `machine` is imported)
import asyncio
import os
import shlex

import pytest
from redis.asyncio import Redis
from redis.exceptions import ConnectionError as RedisConnectionError

from rmb_peer.cli import main
from rmb_peer.commands import service
from rmb_peer.embedded.valkey_socket import url_in
from tests.commands.test_service_data import AS_ME, machine, needs_root  # noqa: F401
from tests.support.processes import run_here
from tests.support.programs import GatewayProgram, RelayProgram, new_secret, running

PROGRAM = ("--name", "orders", "--", "/bin/cat")
OTHER = ("--user", "nobody")


def url_of(host):
    """Return the worker's RMB_REDIS, and whether the unit itself shows it."""
    lines = (host.units / "orders.service").read_text().splitlines()
    if f"EnvironmentFile={(file := host.units / 'orders.rmb.env')}" in lines:
        assert file.stat().st_mode & 0o777 == 0o600 and not any("RMB_REDIS" in line for line in lines)
        return shlex.split(file.read_text(), comments=True)[0].removeprefix("RMB_REDIS="), False
    assert not file.exists()
    return next((line.partition("RMB_REDIS=")[2] for line in lines if "RMB_REDIS=" in line), None), True


def own_redis(host, url):
    config = host.site("office")
    config.write_text(f'redis = "{url}"\n')
    config.chmod(0o600)
    return "--config", config


def test_the_sites_user_gets_the_socket_also_in_a_subdirectory(machine, monkeypatch):
    monkeypatch.setenv("RMB_REDIS", "redis://another.test")
    config = machine.site("office")
    os.chdir(machine.directory("office/app"))
    machine.install("worker", *PROGRAM)
    assert url_of(machine) == (url_in(config.parent / "store"), True)


def test_a_password_stays_out_of_the_unit_and_goes_with_it(machine):
    site = own_redis(machine, "redis://:it's@redis.test/2")
    assert service.main(["show", "worker", "--name", "orders", *AS_ME, *map(str, site), "--", "/bin/cat"]) == 0
    assert "redis.test" not in machine.capsys.readouterr().out and not machine.units.exists()
    machine.install("worker", *site, *PROGRAM)
    assert url_of(machine) == ("redis://:it%27s@redis.test/2", False)
    machine.install("worker", *own_redis(machine, "redis://redis.test"), *PROGRAM)
    assert url_of(machine) == ("redis://redis.test", True)


@pytest.mark.parametrize(
    ("command", "warns"), [("npm start", True), ("yarn", True), ("go run .", True), ("go", False), ("node npm", False)]
)
def test_a_launcher_is_installed_with_a_warning(machine, command, warns):
    name, *words = command.split()
    (program := machine.directory("bin") / name).symlink_to("/bin/cat")
    output = machine.install("worker", "--name", "orders", "--", program, *words)
    assert ("SIGTERM" in output) == warns and (machine.units / "orders.service").exists()


def test_the_operators_own_url_stays(machine):
    (drop_ins := machine.units / "orders.service.d").mkdir(parents=True)
    (drop_ins / "override.conf").write_text('[Service]\nEnvironment="RMB_REDIS=redis://mine.test"\n')
    assert "drop-in" in machine.install("worker", *own_redis(machine, "redis://:a@redis.test"), *PROGRAM)
    assert url_of(machine) == (None, True)


@needs_root
def test_a_missing_url_is_explained(machine):
    assert "found no site" in machine.install("worker", *PROGRAM)
    assert "start the gateway once" in machine.install("worker", *OTHER, "--config", machine.site("new"), *PROGRAM)


@needs_root
def test_another_user_does_not_get_the_password_of_an_own_redis(machine):
    words = ("worker", *OTHER, *own_redis(machine, "redis://:secret@redis.test/2?replicas=1"), *PROGRAM)
    assert "ACL SETUSER app-orders.service" in machine.install(*words)
    url, _ = url_of(machine)
    assert url.startswith("redis://app-orders.service:") and url.endswith("@redis.test/2?replicas=1")
    assert "DELUSER" not in machine.install(*words) and url_of(machine) == (url, False)
    assert service.main(["remove", "worker", "--name", "orders"]) == 0
    assert "ACL DELUSER app-orders.service" in machine.capsys.readouterr().err


@needs_root
@pytest.mark.slow
async def test_a_login_lasts_as_long_as_its_service(machine, monkeypatch):
    async def install(*words, code=0):
        await asyncio.to_thread(machine.install, "worker", "--config", config, *words, *PROGRAM, code=code)

    async def works(url):
        try:
            async with Redis.from_url(url) as redis:
                return await redis.ping()
        except RedisConnectionError:
            return False

    def fail_to_start(_manager, *words):
        if words[0] == "restart":
            raise service.CannotServe("it does not start")
        return ""

    config = machine.site("office")
    data = str(config.parent / "store")
    async with (
        running(RelayProgram(machine.root / "relay")) as relay,
        running(GatewayProgram([relay.url], "embedded:socket", new_secret(), "--data", data)),
    ):
        with monkeypatch.context() as patched:
            patched.setattr(service.Manager, "_systemctl", fail_to_start)
            await install(*OTHER, code=1)
        assert (await run_here(main, "app", "list", "--json", "--data", data)).out == b"[]\n"
        assert not list(machine.units.iterdir())

        await install(*OTHER)
        first, _ = url_of(machine)
        await install(*OTHER)
        with monkeypatch.context() as patched:
            patched.setattr(service.Manager, "_systemctl", fail_to_start)
            await install(code=1)
        assert url_of(machine) == (first, False) and await works(first)

        (machine.units / "orders.rmb.env").unlink()
        await install(*OTHER)
        second, _ = url_of(machine)
        assert await works(second) and not await works(first)

        assert await asyncio.to_thread(service.main, ["remove", "worker", "--name", "orders"]) == 0
        assert not await works(second) and not list(machine.units.iterdir())

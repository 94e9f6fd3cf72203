"""A service continues with the settings and the data of what it replaces, and commands find that data."""

import os
import pwd
import shutil
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from relay.settings.config import DATA_FOLDER
from rmb_peer.commands import backup, restore, service
from rmb_peer.commands.run import layers_of
from rmb_peer.commands.shared.bridge_file import BridgeFile
from rmb_peer.commands.shared.secret import write_secret
from rmb_peer.commands.systemd import units
from rmb_peer.gateway.configuration.config import config_of, load_site
from rmb_peer.px.cli import main as px
from rmb_peer.runtime.network.ports import free_port
from rmb_peer.runtime.processes import installed_units
from rmb_peer.sdk.site_redis import site_redis

AS_ME = ("--user", "root") if os.geteuid() == 0 else ()
needs_root = pytest.mark.skipif(os.geteuid() != 0, reason="only root can give a file to another user")
pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="systemd")


class Machine:
    """Unit files in a temporary directory, without a systemd that starts them."""

    def __init__(self, root, capsys):
        self.root, self.state, self.capsys, self.processes = root, root / "state", capsys, []
        self.units = installed_units.unit_directories(is_root=os.geteuid() == 0)[0]

    def install(self, *words, code=0):
        assert service.main(["install", *AS_ME, *map(str, words)]) == code, self.capsys.readouterr()
        return "".join(self.capsys.readouterr())

    def unit(self, name):
        return installed_units.read_unit(self.units / f"{name}.service", self.state)

    def by_hand(self, *words, cwd, preexec_fn=None, **variables):
        """Start a process that has the command line of a program."""
        (script := self.root / "bin" / words[0]).parent.mkdir(exist_ok=True)
        script.write_text("print(flush=True); input()")
        options = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "preexec_fn": preexec_fn}
        process = subprocess.Popen([sys.executable, script, *words[1:]], cwd=cwd, env=variables, **options)
        self.processes.append(process)
        process.stdout.readline()
        return process

    def directory(self, name, *inner):
        for path in (self.root / name / one for one in ("", *inner)):
            path.mkdir(parents=True, exist_ok=True)
        return self.root / name

    def site(self, name, text='data = "store"\n'):
        directory = self.directory(name, "rmb-gateway") / "rmb-gateway"
        (directory / "me.mnemonic").write_text("0x" + "11" * 32)
        (directory / "gateway.toml").write_text(f'mnemonic-file = "me.mnemonic"\nredis = "embedded:socket"\n{text}')
        return directory / "gateway.toml"


@pytest.fixture
def machine(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(installed_units, "SYSTEM_UNITS", tmp_path / "units")
    monkeypatch.setattr(installed_units, "SYSTEM_STATE", tmp_path / "state")
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "own"))
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    monkeypatch.setattr(service.Manager, "_systemctl", lambda *_: "")
    monkeypatch.setattr(units, "_check", lambda *_: "")
    yield (machine := Machine(tmp_path, capsys))
    for process in machine.processes:
        process.kill()
        process.communicate()


def test_a_running_relay_hands_over_its_flags_and_data_but_its_invitation_stays_private(machine):
    here = machine.directory("my 100% relay\\", DATA_FOLDER)
    relay = machine.by_hand("rmb-relay", "--join", "the-secret", "--domain", "a:1", cwd=here)
    others = [machine.by_hand("rmb-relay", "status", cwd=here), machine.by_hand("rmb-relay", cwd=machine.root)]
    os.chdir(here)
    assert str(here / DATA_FOLDER) in machine.install("relay")
    assert relay.poll() is not None and [other.poll() for other in others] == [None, None]
    unit, file = machine.unit("rmb-relay"), here / DATA_FOLDER / "invitation"
    assert (unit.words[1:], unit.directory) == (("--domain", "a:1", "--join-file", str(file)), here)
    assert (file.read_text(), file.stat().st_mode & 0o777) == ("the-secret", 0o600)


def test_an_empty_invitation_does_not_become_a_file_that_stops_the_relay(machine):
    here = machine.directory("here", DATA_FOLDER)
    machine.by_hand("rmb-relay", "--join", "", "--domain", "a:1", cwd=here)
    os.chdir(here)
    machine.install("relay")
    assert machine.unit("rmb-relay").words[1:] == ("--join", "", "--domain", "a:1")


def test_a_relay_does_not_come_up_empty(machine):
    flags, here = ("--network", "acme", "--domain", str(machine.root)), machine.directory("here", DATA_FOLDER)
    assert "no relay runs" in machine.install("relay", code=2)
    assert "where the relay has run" in machine.install("relay", *flags, code=1)
    machine.by_hand("rmb-relay", *flags, cwd=here)
    machine.install("relay", *flags)
    assert machine.unit("rmb-relay").directory == here
    os.chdir(machine.directory("there", DATA_FOLDER))
    assert "--name" in machine.install("relay", *flags, code=1)
    os.chdir(machine.root)
    (config := here / "relay.toml").write_text("")
    machine.install("relay", "--config", config, "--name", "beside-its-file")
    assert machine.unit("beside-its-file").directory == here
    (config := machine.root / "relay.toml").write_text("")
    machine.directory("state/restored", "appendonlydir")
    assert "set `data`" in machine.install("relay", "--config", config, "--name", "restored", code=1)


@needs_root
@pytest.mark.slow
def test_a_restore_makes_a_lost_state_directory_for_the_services_user(machine, capsys):
    config = machine.site("porto", "")
    machine.install("--config", config, "--user", "nobody")
    shutil.chown(config, "nobody")
    machine.directory("state")
    (file := machine.root / "backup").write_bytes(b"")
    for flag in ("--help", "--mistyped"):
        with pytest.raises(SystemExit):
            restore.main([str(file), "--config", str(config), flag])
    restore.main([str(file), "--config", str(config), "--check"])
    assert not (machine.state / "rmb-peer").exists()
    restore.main([str(file), "--config", str(config)])
    assert "root's directory" not in capsys.readouterr().err
    assert (machine.state / "rmb-peer").owner() == "nobody"
    assert (machine.state / "rmb-peer").stat().st_mode & 0o777 == 0o700


def test_an_installation_keeps_its_data_directory(machine):
    (config := machine.root / "relay.toml").write_text("")
    machine.install("relay", "--config", config)
    machine.directory("state/rmb-relay", DATA_FOLDER)
    os.chdir(machine.directory("stale", DATA_FOLDER))
    machine.install("relay", "--config", config)
    assert machine.unit("rmb-relay").directory == machine.state / "rmb-relay"


@pytest.mark.parametrize(
    ("words", "variables", "reason"),
    [(("--deny", "7"), {}, "with flags"), ((), {"RMB_MNEMONIC": "hidden"}, "RMB_MNEMONIC in its environment")],
)
def test_a_process_with_settings_that_the_service_would_lack_keeps_running(machine, words, variables, reason):
    config = machine.site("lisbon")
    gateway = machine.by_hand("rmb-peer", "--config", config, *words, cwd="/", **variables)
    output = machine.install("--config", config, code=1)
    assert reason in output and "hidden" not in output
    assert gateway.poll() is None and machine.unit("rmb-peer") is None


@pytest.mark.slow
def test_two_sites_and_their_programs(machine):
    lisbon, ghent = (machine.site(name).parents[1] for name in ("lisbon", "ghent"))
    first, second = (machine.by_hand("rmb-peer", cwd=site) for site in (lisbon, ghent))
    greet = ("serve", "a.greet", "--lease", "3", "--", "sh", "greet.sh", "--config", "--name", "$1 %h", ";")
    worker = machine.by_hand("rmb-peer", *greet, cwd=ghent, PATH="/my bin")
    os.chdir(lisbon)
    machine.install()
    assert first.poll() is not None and second.poll() is None
    os.chdir(ghent)
    assert "--name" in machine.install(code=1)
    machine.install("--name", "ghent")
    machine.install(*greet)
    assert second.poll() is not None and worker.poll() is not None
    unit, text = machine.unit("rmb-serve-a_greet"), (machine.units / "rmb-serve-a_greet.service").read_text()
    assert (unit.words[4:], unit.config, unit.directory) == (greet[1:], ghent / "rmb-gateway/gateway.toml", ghent)
    assert "\nAfter=ghent.service\n" in text and '\nEnvironment="PATH=/my bin"\n' in text
    assert not any(line in text for line in ("ProtectHome", "PrivateTmp", "SystemCallFilter"))
    assert "--name" in machine.install("serve", "a_greet", "--", "cat", code=1)
    assert "PrivateTmp" not in (machine.units / "ghent.service").read_text() or not str(ghent).startswith("/tmp/")
    assert service.main(["remove", "serve", "a.greet"]) == 0
    assert machine.unit("rmb-serve-a_greet") is None


def test_serve_keeps_its_http_flags(machine):
    os.chdir(machine.site("lisbon").parent.parent)
    flags = ("--pass-header", "Remote-User", "--drop-header", "*", "--no-trailing-slash")
    words = ("web", "--http", "http://localhost:8000/api", *flags)
    machine.install("serve", *words)
    assert machine.unit("rmb-serve-web").words[4:] == words


def test_each_forward_gets_its_own_service(machine):
    config = machine.site("lisbon")
    os.chdir(config.parent.parent)
    by_hand = [machine.by_hand("rmb-peer", "forward", port, "ghent", "pg", cwd=Path.cwd()) for port in ("7001", "7009")]
    for words in ((7001, "ghent", "pg"), (7002, "ghent", "a.b"), (7003, 12, "pg", "--timeout", 5)):
        machine.install("forward", *words)
    assert [process.poll() is None for process in by_hand] == [False, True]
    assert machine.unit("rmb-forward-ghent-pg").words[1:] == ("forward", "--config", str(config), "7001", "ghent", "pg")
    text = (machine.units / "rmb-forward-12-pg.service").read_text()
    assert "rmb-peer.service" in text and "ExecReload" not in text
    assert "--name" in machine.install("forward", 7004, "ghent", "a_b", code=1)
    machine.install("forward", 7005, "ghent", "pg")
    assert "7005" in machine.unit("rmb-forward-ghent-pg").words
    assert service.main(["remove", "forward", "pg"]) == 2
    for words in (("ghent", "a.b"), ("7005", "ghent", "pg")):
        assert service.main(["remove", "forward", *words]) == 0
    machine.install("forward", 7006, "faro/pg")
    assert service.main(["remove", "forward", "7006", "faro/pg"]) == 0
    assert [file.stem for file in machine.units.glob("*.service")] == ["rmb-forward-12-pg"]


def test_a_forward_that_cannot_be_a_service_is_rejected(machine):
    assert "instead of --stdio" in machine.install("forward", "--stdio", "ghent", "ssh", code=2)
    with pytest.raises(SystemExit):
        machine.install("forward", "0.0.0.0:7001", "ghent", "pg")
    assert "--allow-remote" in machine.capsys.readouterr().err
    assert not list(machine.units.glob("*.service"))


@pytest.mark.parametrize(
    "words",
    [
        ("relay", "--redis", "redis://:hidden@localhost"),
        ("proxy", "--redis=unix:///a.sock?password=hidden"),
        ("serve", "a", "--", "curl", "https://me:hidden@localhost"),
        ("serve", "a", "--http", "http://hidden@localhost"),
        ("serve", "a", "--", "curl", "HTTPS://hidden@localhost"),
        ("relay", "--data", "/new", "--join", "hidden"),
    ],
)
def test_no_secret_reaches_a_unit(machine, words):
    output = machine.install(*words, code=1)
    assert "every user can read a unit" in output and "hidden" not in output


def test_commands_find_the_data_of_a_gateway_and_a_bridge(machine):
    config = machine.site("lisbon", '[bridge.nats]\nserver = "nats://localhost:4222"\n')
    machine.install("--config", config)
    machine.install("bridge", "--config", config)
    data = machine.state / "rmb-peer/rmb-data"
    assert site_redis(config=config).data == load_site(config).data == data
    assert config_of(layers_of({"config": config})).data == data
    assert backup.place_of(backup.build_parser().parse_args(["x", "--data", str(data.parent)])) == (None, data)
    assert BridgeFile(config).named.outline()[0].data == machine.state / "rmb-bridge/rmb-data"


@needs_root
def test_sudo_leaves_a_site_its_files(machine):
    config, owner = machine.site("lisbon", 'data = "store"\n[bridge.nats]\n'), pwd.getpwnam("nobody").pw_uid
    shutil.chown(config.parent, owner)
    write_secret(key := config.with_name("working.key"), "x")
    assert key.stat().st_uid == owner


@needs_root
def test_data_of_another_user_is_rejected(machine):
    (machine.directory(DATA_FOLDER) / "lock").touch(0o600)
    assert "belongs to root" in machine.install("relay", "--debug", "--user", "nobody", code=1)


@needs_root
def test_data_that_another_user_has_planted_is_not_adopted(machine, caplog):
    (config := machine.directory("etc") / "relay.toml").write_text("")
    os.chdir(shared := machine.directory("shared", DATA_FOLDER))
    shared.chmod(0o1777)
    shutil.chown(DATA_FOLDER, "nobody")
    for user in ("root", "daemon"):
        machine.install("relay", "--config", config, "--user", user)
        assert machine.unit("rmb-relay").directory == machine.state / "rmb-relay"
    assert "belongs to another user" in caplog.text
    shared.chmod(0o755)
    assert "belongs to nobody" in machine.install("relay", "--config", config, "--user", "daemon", code=1)
    shared.chmod(0o1777)
    machine.install("relay", "--config", config, "--user", "nobody")
    assert machine.unit("rmb-relay").directory == shared


@needs_root
def test_a_setuid_process_of_another_user_is_not_taken_over(machine):
    machine.directory(DATA_FOLDER)
    other = machine.by_hand("rmb-relay", "--debug", cwd=machine.root, preexec_fn=lambda: os.setresuid(65534, 0, 0))
    assert "no relay runs" in machine.install("relay", code=2)
    assert other.poll() is None


@needs_root
def test_a_link_of_another_user_does_not_lead_commands_to_that_users_service(machine):
    mine, theirs = machine.site("mine", ""), machine.site("theirs", "")
    machine.install("--config", theirs)
    theirs.unlink()
    theirs.symlink_to(mine)
    assert load_site(mine).data.is_relative_to(machine.state)
    os.lchown(theirs, 65534, -1)
    assert not load_site(mine).data.is_relative_to(machine.state)


def test_the_file_name_of_a_unit_adds_no_line_to_another(machine):
    machine.install("--config", config := machine.site("lisbon"))
    (machine.units / "rmb-peer.service").rename(machine.units / "a\nOnFailure=b.service")
    machine.install("proxy", "--config", config)
    assert "OnFailure" not in (machine.units / "rmb-proxy.service").read_text()


def test_the_invitation_file_is_always_new_and_private(machine):
    (other := machine.root / "other").write_text("kept")
    (file := machine.directory(DATA_FOLDER) / "invitation").symlink_to(other)
    machine.install("relay", "--join", "the-secret")
    assert (other.read_text(), file.read_text(), file.lstat().st_mode & 0o777) == ("kept", "the-secret", 0o600)


@pytest.mark.ci_rows("px")
@pytest.mark.slow
@pytest.mark.parametrize("kind", ["serve", "proxy", "forward", "px"])
def test_the_command_of_a_unit_reports_readiness_and_feeds_the_watchdog(machine, kind):
    port, config = free_port(), machine.site("lisbon")
    words = {
        "serve": ("a", "--", "cat"),
        "proxy": ("--listen", port),
        "forward": (port, "ghent", "pg"),
        "px": ("cluster/a.json",),
    }[kind]
    if kind == "px":
        px(["certs", "new", "cluster", f"a=127.0.0.1:{port}"])
    machine.install(kind, "--name", "x", *(() if kind == "px" else ("--config", config)), *words)
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind(f"\0rmb-test-{port}-{os.getpid()}")
        manager.settimeout(120)
        variables = os.environ | {"NOTIFY_SOCKET": f"@rmb-test-{port}-{os.getpid()}", "WATCHDOG_USEC": "300000"}
        machine.processes.append(subprocess.Popen(machine.unit("x").words, cwd=Path("/"), env=variables))
        assert b"READY=1" in (manager.recv(100) for _ in range(600))
        assert manager.recv(100) == b"WATCHDOG=1"
    if kind in ("proxy", "forward"):
        socket.create_connection(("127.0.0.1", port)).close()

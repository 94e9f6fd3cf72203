"""Units for systemd: right by its own checker, with what the settings need, installed and removed by systemctl."""

import os
import pwd
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from rmb_peer.commands import service
from rmb_peer.commands.shared.unit_file import Unit, quoted
from rmb_peer.commands.systemd import units
from rmb_peer.commands.systemd.programs import KINDS, Kind

ME = pwd.getpwuid(os.geteuid()).pw_name
AS_ME = ("--user", ME) if os.geteuid() == 0 else ()
EXPOSURE_MAX = 3.0
"""By `systemd-analyze security`: below 5 is ok, and a unit without a sandbox has 9.6."""


@pytest.fixture
def settings(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A settings file that everybody may read, as the service runs as somebody else."""
    folder = Path("/tmp") / f"{tmp_path_factory.mktemp('x').name}-{os.getpid()}"  # pytest's own folders are private
    folder.mkdir(mode=0o755)
    try:
        (folder / "me.mnemonic").write_text("0x" + "11" * 32)
        (folder / "gateway.toml").write_text(f'mnemonic-file = "{folder}/me.mnemonic"\n')
        (folder / "relay.toml").write_text("processes = 2\n")
        yield folder
    finally:
        shutil.rmtree(folder)


def analyzed(tmp_path: Path, unit: Unit, *words: str) -> str:
    program = shutil.which("systemd-analyze")
    if program is None:
        pytest.skip("systemd-analyze is not installed")
    path = tmp_path / f"{unit.name}.service"
    path.write_text(unit.text())
    done = subprocess.run(
        [program, *words, str(path)],
        env=os.environ | {"XDG_RUNTIME_DIR": str(tmp_path)},
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done
    return done.stdout + done.stderr


@pytest.mark.slow
@pytest.mark.parametrize("user", [ME, None])
@pytest.mark.parametrize("kind", [KINDS["relay"], KINDS["gateway"], KINDS["serve"]], ids=lambda kind: kind.name)
def test_systemd_understands_every_line(kind: Kind, user: str | None, tmp_path: Path) -> None:
    """For the machine and for one user; the checker has no complaint."""
    odd = Path("/etc/a b%$\\")
    own = {"directory": odd, "search_path": str(odd), "gateway": "x"} if kind is KINDS["serve"] else {}
    unit = Unit(
        kind.name, kind.purpose, ("/bin/true", "a b%$"), user, kind.low_ports, writable=odd, mounts=[str(odd)], **own
    )
    said = analyzed(tmp_path, unit, *(() if user else ("--user",)), "verify")
    assert [line for line in said.splitlines() if unit.name in line] == []


def test_the_unit_of_a_worker(settings, tmp_path, monkeypatch, capsys) -> None:
    monkeypatch.chdir(tmp_path)
    (tmp_path / "python").symlink_to(sys.executable)
    config = settings / "gateway.toml"
    words = ["./python", "worker.py", "--config", "own", "--name", "x"]
    assert service.main(["show", "worker", *AS_ME, "--name", "orders", "--config", str(config), "--", *words]) == 0
    text = capsys.readouterr().out
    assert set(text.splitlines()) >= {
        f"ExecStart={tmp_path}/python worker.py --config own --name x",
        f"WorkingDirectory={tmp_path}/",
        f"Environment=RMB_CONFIG={config}",
        "After=rmb-peer.service",
        "KillMode=mixed",
        "Type=exec",
    }
    assert not [name for name in ("Watchdog", "RestartPrevent", "ExecReload", "ProtectHome") if name in text]
    unit = service.unit_for(KINDS["worker"], "orders", config, ME, is_root=True, words=words)
    assert "orders" not in analyzed(tmp_path, unit, "verify")


@pytest.mark.parametrize(
    ("words", "code", "reason"),
    [
        ("-- cat", 2, "--name"),
        ("--name x --", 2, "after --"),
        ("--name x cat file", 2, "after --"),
        ("--name x -- /nothing/here", 1, "not found"),
        ("--name x -- cat redis://a:b@redis.test", 1, "password"),
    ],
)
def test_a_wrong_worker_is_explained(words, code, reason, capsys) -> None:
    assert service.main(["show", "worker", *AS_ME, *words.split()]) == code
    assert reason in capsys.readouterr().err


def test_the_sandbox_holds(tmp_path: Path) -> None:
    """The unit of a gateway leaves little exposed."""
    said = analyzed(tmp_path, Unit("rmb-peer", "x", ("/bin/true",), ME), "security", "--offline=yes", "--no-pager")
    assert float(said.split("Overall exposure level for rmb-peer.service:")[1].split()[0]) <= EXPOSURE_MAX


@pytest.mark.release
def test_the_unit_runs_the_settings_that_were_checked(settings: Path) -> None:
    """As another user; homes are out of sight unless something lies there."""
    kind = KINDS["relay"]
    text = service.unit_for(kind, "rmb-relay", settings / "relay.toml", ME, is_root=True).text()
    assert f"rmb-relay --config {settings}/relay.toml\nExecReload=" in text
    assert "/rmb-relay reload --pid $MAINPID\n" in text
    assert f"User={ME}\n" in text
    kind = KINDS["gateway"]
    text = (settings / "gateway.toml").read_text()
    (settings / "gateway.toml").write_text(text + 'data = "/home/me/data"\n')
    text = service.unit_for(kind, "x", settings / "gateway.toml", ME, is_root=True).text()
    assert "ProtectHome" not in text
    [key] = settings.glob("*.mnemonic")
    for path in ("/home/me/data", settings / "gateway.toml", key):
        assert f"RequiresMountsFor={path}\n" in text.partition("[Service]")[0]


@pytest.mark.ci_rows("unknown")
@pytest.mark.slow
@pytest.mark.parametrize(
    ("text", "words"),
    [("relai = 1\n", "relai"), ("", "no mnemonic"), ('mnemonic-file = "no.mnemonic"\n', "no.mnemonic")],
    ids=["unknown", "no secret", "relative path"],
)
def test_settings_that_cannot_start_are_not_installed(text: str, words: str, settings: Path) -> None:
    """The reason is that of check-config."""
    (settings / "gateway.toml").write_text(text)
    with pytest.raises(service.CannotServe, match=words):
        service.unit_for(KINDS["gateway"], "x", settings / "gateway.toml", ME, is_root=True)


def test_install_and_remove(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The unit is written before systemctl starts it; what systemctl says no to is told."""
    systemctl = tmp_path / "systemctl"
    systemctl.write_text(f'#!/bin/sh\necho "$@" >> {tmp_path}/said\n[ "$2" != x ] || {{ echo no >&2; exit 1; }}\n')
    systemctl.chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    manager = service.Manager(is_root=True, folder=tmp_path / "units")
    unit = Unit("rmb-peer", "RMB x", ("/bin/true",), ME)
    manager.install(unit)
    assert (tmp_path / "units" / "rmb-peer.service").read_text() == unit.text()
    manager.remove("rmb-peer")
    assert list((tmp_path / "units").iterdir()) == []
    said = (tmp_path / "said").read_text().splitlines()
    assert said[2:] == [
        "daemon-reload",
        "enable rmb-peer",
        "restart rmb-peer",
        "show --property=StatusText --value rmb-peer",
        "disable --now rmb-peer",
        "daemon-reload",
    ]
    with pytest.raises(service.CannotServe, match="there is no"):
        manager.remove("rmb-peer")
    reason = "systemctl enable x: no" if Path("/run/systemd/system").exists() else "systemd does not run"
    with pytest.raises(service.CannotServe, match=reason):
        manager.install(Unit("x", "x", ("/bin/true",), ME))
    assert list((tmp_path / "units").iterdir()) == []
    (tmp_path / "units" / "x.service").write_text(unit.text())
    with pytest.raises(service.CannotServe, match="was not installed"):
        manager.install(Unit("x", "x", ("/bin/false",), ME))
    assert (tmp_path / "units" / "x.service").read_text() == unit.text()


@pytest.mark.parametrize("directory", ["etc", "lib"])
def test_the_unit_of_another_program_is_not_replaced_overridden_or_removed(directory, tmp_path, monkeypatch):
    other = tmp_path / directory / "ssh.service"
    other.parent.mkdir()
    other.write_text("[Unit]\nDescription=SSH\n")
    manager = service.Manager(is_root=True, folder=tmp_path / "etc")
    monkeypatch.setattr(manager, "_systemctl", lambda *words: str(other) if "show" in words else "")
    with pytest.raises(OSError, match="not a unit of rmb-peer"):
        manager.install(Unit("ssh", "RMB x", ("/bin/true",), ME))
    with pytest.raises((OSError, service.CannotServe)):
        manager.remove("ssh")
    assert [path.read_text() for path in tmp_path.glob("*/*")] == ["[Unit]\nDescription=SSH\n"]


def test_words_mean_themselves() -> None:
    """Blanks, quotes, and what systemd would replace."""
    assert [quoted(word) for word in ("a", "a b", 'a"b', "50%", "$HOME", "")] == [
        "a", '"a b"', '"a\\"b"', "50%%", "$$HOME", '""',
    ]  # fmt: skip


@pytest.mark.parametrize("char", ["\n", "\r", "\x1b", "\x7f", "\udcff"])
def test_control_characters_never_reach_a_unit(char, tmp_path, capsys):
    with pytest.raises(ValueError, match="control characters"):
        quoted(f"a{char}b")
    assert service.main(["show", "relay", "--config", str(tmp_path / f"a{char}ExecStartPre=x"), *AS_ME]) == 1
    output = capsys.readouterr()
    assert not output.out and "control characters" in output.err and output.err[:-1].isprintable()


def test_a_unit_neither_blocks_the_boot_nor_removes_shared_memory_of_its_user():
    lines = Unit("x", "x", ("/bin/true",), ME).text().splitlines()
    assert "TimeoutStartSec=300" in lines
    assert "After=network-online.target time-sync.target" in lines
    assert not any(line.startswith("RemoveIPC") for line in lines)


@pytest.mark.parametrize(
    ("text", "python", "hidden"),
    [
        ("[bridge.nats]", "/usr", True),
        ("[bridge.nats]", "/home/me/.pyenv/versions/3.12", False),
        ('[bridge.s3]\nprofile = "minio"', "/usr", False),
        ('[[bridge.publish.buckets]]\nbucket = "a"', "/usr", False),
        ('[bridge.nats]\ncredentials-file = "~/nats.creds"', "/usr", False),
        ('[bridge.nats]\nca-file = "/root/ca.pem"', "/usr", False),
        ('[bridge.nats]\nca-file = "FOLDER/link"', "/usr", False),
        ('redis = "unix:///run/user/1000/redis.sock"', "/usr", False),
    ],
)
def test_homes_are_hidden_only_if_nothing_there_is_needed(text, python, hidden, settings, monkeypatch):
    (settings / "link").symlink_to("/home/me/ca.pem")
    (settings / "gateway.toml").write_text(text.replace("FOLDER", str(settings)))
    account = pwd.struct_passwd(("me", "x", 1000, 1000, "", "/home/me", "/bin/sh"))
    monkeypatch.setattr(units, "account_of", lambda user: account)
    monkeypatch.setattr(units, "_check", lambda *_: "")
    monkeypatch.setattr(sys, "executable", "/opt/rmb/bin/python")
    monkeypatch.setattr(sys, "base_prefix", python)
    monkeypatch.setattr(units, "__file__", "/opt/rmb/lib/service.py")
    unit = service.unit_for(KINDS["bridge"], "x", settings / "gateway.toml", "me", is_root=True)
    assert ("ProtectHome=yes" in unit.text()) == hidden


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can run a program as another user")
def test_the_check_has_the_groups_and_the_environment_of_the_service(monkeypatch):
    account = pwd.struct_passwd(("me", "x", 54321, 54321, "", "/home/me", "/bin/sh"))
    monkeypatch.setattr(os, "getgrouplist", lambda name, group: [group, 54322])
    monkeypatch.setenv("AWS_PROFILE", "of-the-shell")
    output = units._check(["/bin/sh", "-c", 'echo $(id -G) "$HOME" "$AWS_PROFILE"'], account)
    assert output.split() == ["54321", "54322", "/home/me"]


@pytest.mark.parametrize(
    ("data", "line"),
    [("/etc/rmb/my $store%", 'ReadWritePaths="-/etc/rmb/my $store%%"\n'), ("/srv/store", ""), ("rmb-data", "")],
)
def test_a_data_directory_that_the_sandbox_protects_stays_writable(data, line, settings, monkeypatch):
    monkeypatch.setattr(units, "_check", lambda *_: "")
    (settings / "gateway.toml").write_text(f'redis = "embedded"\ndata = "{data}"\n')
    text = service.unit_for(KINDS["gateway"], "x", settings / "gateway.toml", ME, is_root=True).text()
    assert "".join(one for one in text.splitlines(True) if one.startswith("ReadWritePaths")) == line


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can give a directory to another user")
def test_that_directory_is_created_with_the_rights_of_the_service(settings, tmp_path, monkeypatch):
    monkeypatch.setattr(service.Manager, "_systemctl", lambda *words: "")
    (settings / "site").mkdir()
    shutil.chown(settings / "site", "nobody")
    for folder in (settings / "site/store", settings / "of-root"):
        unit = Unit("x", "RMB x", ("/bin/true",), "nobody", writable=folder)
        service.Manager(is_root=True, folder=tmp_path / "units").install(unit)
    status = (settings / "site/store").stat()
    assert (status.st_uid, status.st_mode & 0o777) == (pwd.getpwnam("nobody").pw_uid, 0o700)
    assert not (settings / "of-root").exists()


@pytest.mark.release
def test_the_tunnels_reload_with_their_gateway_and_need_no_mnemonic(settings: Path, capsys) -> None:
    (settings / "me.mnemonic").unlink()
    file = settings / "gateway.toml"
    file.write_text(f'{file.read_text()}redis = "unix://{settings}/none"\n[proxy]\n')
    show = ["show", "tunnels", "--config", str(file), *AS_ME]
    assert service.main(show) == 0
    unit = capsys.readouterr().out
    for line in ("-HUP $MAINPID", f"{file} --check", "PropagatesReloadTo=rmb-peer.service", "OOMPolicy=continue"):
        assert f"{line}\n" in unit
    file.write_text(file.read_text() + "port = 1")
    assert service.main(show) == 1
    assert "line 4" in capsys.readouterr().err


@pytest.mark.slow
@pytest.mark.parametrize("words", [["watch", "{}", "lisbon", "scan", "--delete"], ["serve", "scan", "--store", "{}"]])
def test_a_folders_service_waits_for_its_disk_and_shares_its_files(settings: Path, words, capsys) -> None:
    (folder := settings / "scans").mkdir()
    place = "--config", str(settings / "gateway.toml"), *AS_ME
    assert service.main(["show", words[0], *place, *(word.format(folder) for word in words[1:])]) == 0
    lines = capsys.readouterr().out.splitlines()
    assert any(line.startswith("RequiresMountsFor=") and str(folder) in line for line in lines)
    assert "UMask=0077" not in lines

"""Commands and statuses name the cause of a problem, and a command that fails changes nothing."""

import errno
import os
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.serialization import Encoding

from rmb_peer.px.certs import make_root, read_pair
from rmb_peer.px.cli import main
from rmb_peer.px.commands.control import describe
from rmb_peer.px.node import Node, NodeError
from tests.px.members import Words
from tests.support.waiting import until


def px(*words) -> int:
    return main([str(word) for word in words])


def tree(directory) -> dict:
    return {path: path.is_file() and path.read_bytes() for path in directory.rglob("*")}


def redate(folder, name: str, first_day: int, last_day: int) -> list[str]:
    """Sign a certificate again with other dates, in days from now, and return those."""
    root = read_pair(folder / "root.pem", folder / "root.key")
    old = read_pair(folder / f"{name}.pem", folder / f"{name}.key").certificate
    dates = [datetime.now(UTC).replace(tzinfo=None) + timedelta(days=day) for day in (first_day, last_day)]
    new = x509.CertificateBuilder(old.issuer, old.subject, old.public_key(), 1, *dates, list(old.extensions))
    (folder / f"{name}.pem").write_bytes(new.sign(root.key, hashes.SHA256()).public_bytes(Encoding.PEM))
    return [f"{date:%Y-%m-%d}" for date in dates]


@pytest.mark.parametrize(
    ("change", "code", "text"),
    [
        (lambda config: None, 0, "is valid: member a"),
        (lambda config: config["log"].update(wait_for_reader=False), 0, "wait-for-reader is ignored"),
        (lambda config: config.update(logs={}), 1, "did you mean log?"),
        (lambda config: config["me"].update(id="A"), 1, "me.id is 'A', but"),
        (lambda config: config["me"]["tls_config_info"].update(ca_cert_path="b.pem"), 1, "is not signed by a root"),
        (lambda config: config["me"]["tls_config_info"].update(key_path="b.key"), 2, "is not the key of"),
        (lambda config: config.update(sevrers=config.pop("servers")), 2, "is 'sevrers' a misspelling"),
        (lambda config: config["log"].update(data="a.pem/data"), 2, "must be a directory"),
        (lambda config: config["log"].update(out="file:missing/out"), 2, "log.out: "),
        (lambda config: config["log"].update({"in": ["fifo:a.pem"]}), 2, "is not a FIFO"),
        (lambda config: config["log"].update(socket="a.pem"), 2, "is not a socket"),
    ],
)
async def test_check_config(members, capsys, change, code, text) -> None:
    members.make("ab")
    members.edit("a", change)
    before = tree(members.folder)
    assert px("check-config", members.folder / "a.json") == code
    assert text in "".join(capsys.readouterr())
    assert tree(members.folder) == before


@pytest.mark.parametrize("carrier", ["quic", "tcp"])
async def test_an_address_behind_nat_is_named(members, capsys, carrier) -> None:
    """Binding fails; nothing is sent."""
    members.make("a", carrier=carrier)
    members.edit("a", lambda config: config["me"].update(addr="192.0.2.7:7401"))
    assert px("check-config", members.folder / "a.json") == 2
    assert "Behind NAT" in capsys.readouterr().err
    with pytest.raises(NodeError, match=r'me.addr is 192.0.2.7:7401.*"0.0.0.0:7401"'):
        await Node(members.settings("a"), Words()).run()


@pytest.mark.slow
@pytest.mark.parametrize("carrier", ["quic", "tcp"])
async def test_a_certificate_from_the_future_points_to_the_clock(members, carrier) -> None:
    members.make("ab", carrier=carrier)
    begin, _ = redate(members.folder, "b", 20, 300)
    members.start("ba")
    await until(lambda: "clock" in members["a"].status()["not_connected"]["b"])
    await until(lambda: begin in members["b"].status()["not_connected"]["a"])
    assert f"the certificate of b is not valid before {begin}" in members["b"].status()["warnings"][0]
    founded = members["a"].status() | {"voters": ["a", "b"]}
    assert not any("px recover" in line for line in describe(founded))


async def test_a_root_that_expires_is_announced_until_it_is_replaced(members, capsys) -> None:
    members.make("a")
    folder = members.folder
    _, end = redate(folder, "root", -1, 10)
    with (folder / "root.pem").open("ab") as roots:
        roots.write(make_root("unused").certificate.public_bytes(Encoding.PEM))
    assert px("certs", "renew", folder) == 0
    assert end in capsys.readouterr().err
    members.start("a")
    [warning] = members["a"].status()["warnings"]
    assert ("the root certificate" in warning, end in warning) == (True, True)
    old = (folder / "root.pem").read_bytes()
    assert px("certs", "root", folder, "--force") == px("certs", "renew", folder) == 0
    (folder / "root.pem").write_bytes(old + (folder / "root.pem").read_bytes())
    members["a"].reload()
    assert members["a"].status()["warnings"] == []


async def test_an_expired_root_signs_nothing(members, capsys) -> None:
    members.make("a")
    _, end = redate(members.folder, "root", -10, -1)
    before = tree(members.folder)
    for action, *words in (["renew"], ["add", "b=127.0.0.1:1"], ["node", "b"]):
        assert px("certs", action, members.folder, *words) == 2
        assert f"expired on {end}" in capsys.readouterr().err
    assert tree(members.folder) == before


@pytest.mark.parametrize(
    "command",
    [
        "new x/y a=127.0.0.1:1 --root-key c/root.key",
        "new x/y a=127.0.0.1:1 --root-key missing/key",
        "new x a=127.0.0.1:1 --root-key x/a.key",
        "new x a=127.0.0.1:1 b=hö:1",
        "add c d=127.0.0.1:1 a=127.0.0.1:2",
        "root c --force --root-key c/a.json",
        "root c --force --root-key c/a.key",
        "root c --force --root-key missing/key",
        "root x --root-key -",
        "node c notes --force",
    ],
)
def test_a_certs_command_that_fails_changes_nothing(tmp_path, monkeypatch, command) -> None:
    monkeypatch.chdir(tmp_path)
    px("certs", "new", "c", "a=127.0.0.1:1")
    Path("c/notes.key").write_text("a presentation")
    before = tree(tmp_path)
    assert px("certs", *command.split()) != 0
    assert tree(tmp_path) == before


@pytest.mark.parametrize("command", ["renew c", "add c d=127.0.0.1:3"])
def test_a_full_disk_leaves_all_certificates_and_settings(tmp_path, monkeypatch, command) -> None:
    monkeypatch.chdir(tmp_path)
    px("certs", "new", "c", "a=127.0.0.1:1", "b=127.0.0.1:2")
    before, write = tree(tmp_path), Path.write_bytes

    def fail_for_b(path, data):
        if path.name.lstrip(".").startswith("b."):
            raise OSError(errno.ENOSPC, "No space left on device")
        return write(path, data)

    monkeypatch.setattr(Path, "write_bytes", fail_for_b)
    assert px("certs", *command.split()) == 1
    assert tree(tmp_path) == before


@pytest.fixture
async def backup(members):
    """Of a stopped member, written through a symbolic link."""
    members.make("a")
    members.start("a")
    await members["a"].submit(b"one")
    await members.stop("a")
    (link := members.folder / "link").symlink_to("px.backup")
    assert px("backup", members.folder / "a.json", link) == 0
    assert link.is_symlink()
    return members.folder / "px.backup"


@pytest.mark.slow
async def test_backup_and_restore_that_fail_change_nothing(members, backup, monkeypatch) -> None:
    monkeypatch.chdir(members.folder)
    os.mkfifo("pipe")
    before = tree(members.folder)
    assert all(px("backup", "a.json", target) for target in ("-", "pipe", "a.key", "a.data"))
    assert tree(members.folder) == before
    members.edit("a", lambda config: config["log"].update(data="new/data"))
    before, move = tree(members.folder), Path.replace

    def fail_last(path, target):
        if target == Path("new/data/member.json"):
            raise OSError(errno.EIO, "Input/output error")
        return move(path, target)

    monkeypatch.setattr(Path, "replace", fail_last)
    assert px("restore", "a.json", backup) == 1
    assert tree(members.folder) == before

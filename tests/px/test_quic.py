"""QUIC with every accepted key type, and on a path with a small MTU."""

import fcntl
import os
import socket
import struct
import subprocess
import sys
from importlib import import_module
from pathlib import Path

import pytest
from cryptography.hazmat.primitives.asymmetric import ec, ed25519

from rmb_peer.px.certs import make_member, read_pair, write_pair
from tests.support import own_network
from tests.support.waiting import until

SET_MTU = 0x8922
MTU_VARIABLE = "PX_TEST_MTU"


async def test_ed25519_and_p521_certificates(members) -> None:
    members.make("ab", carrier="quic")
    root = read_pair(members.folder / "root.pem", members.folder / "root.key")
    for name, key in {"a": ed25519.Ed25519PrivateKey.generate(), "b": ec.generate_private_key(ec.SECP521R1())}.items():
        settings = members.settings(name)
        write_pair(make_member(root, name, key=key), settings.certificate, settings.key, force=True)
    members.start("ab")
    await until(lambda: all(members[name]._links.certificates for name in "ab"))  # both handshakes
    assert await members["a"].submit(b"one") == 1
    assert members["a"].status()["carriers"] == {"b": "quic"}


async def test_quic_works_without_the_private_transport_of_qh3(members, monkeypatch) -> None:
    import_module("rmb_peer.px.transport.quic")  # qh3 itself imports the module
    monkeypatch.setitem(sys.modules, "qh3.asyncio._transport", None)
    members.make("ab", carrier="quic")
    members.start("ab")
    assert await members["a"].submit(b"x" * 100_000) == 1
    assert members["a"].status()["carriers"] == {"b": "quic"}


@pytest.mark.slow
async def test_an_mtu_of_1280(members, request, tmp_path) -> None:
    """Runs itself in a network namespace, where it counts fragments: a tunnel may drop those."""
    if MTU_VARIABLE not in os.environ:
        if not own_network.is_possible():
            pytest.skip("needs a network namespace (unshare --net)")
        inner = own_network.command(
            sys.executable, "-m", "pytest", "-n0", "-q", "-m", "", f"--basetemp={tmp_path}/inner", request.node.nodeid
        )
        environment = {name: value for name, value in os.environ.items() if not name.startswith("PYTEST_")}
        environment[MTU_VARIABLE] = "1280"
        ended = subprocess.run(
            inner, capture_output=True, text=True, timeout=120, env=environment, cwd=request.config.rootpath
        )
        assert ended.returncode == 0, ended.stdout + ended.stderr
        return
    assert own_network.is_alone()
    with socket.socket(type=socket.SOCK_DGRAM) as one:
        fcntl.ioctl(one, SET_MTU, struct.pack("16si20x", b"lo", int(os.environ[MTU_VARIABLE])))
    members.make("ab", carrier="quic")
    members.start("ab")
    for name in "ab":
        await members[name].submit(b"x" * 300_000)
    assert members["a"].status()["carriers"] == {"b": "quic"}
    with Path("/proc/net/snmp").open() as file:
        counters = dict(zip(file.readline().split(), file.readline().split(), strict=True))
    assert counters["FragCreates"] == "0"

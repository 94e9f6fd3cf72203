"""What differs on macOS, imitated by changing the names and results that Python has there."""

import errno
import fcntl
import os
import re
import resource
import socket
import sys
from contextlib import nullcontext
from pathlib import Path
from types import SimpleNamespace

import pytest

from rmb_peer.connections import listener
from rmb_peer.runtime.files.output_files import sync_directory
from rmb_peer.runtime.network.unix_socket import socket_address
from rmb_peer.runtime.processes.open_files import raise_open_files
from rmb_peer.transport.tcp import probe_after
from tests.support.processes import ROOT


@pytest.mark.parametrize(("error", "wanted"), [(0, [51]), (errno.ENOTSUP, [51, "fsync"]), (errno.EIO, [51])])
def test_a_sync_flushes_the_drive_and_hides_no_failure(tmp_path, monkeypatch, error, wanted):
    def control(_descriptor, command):
        calls.append(command)
        if error:
            raise OSError(error, "failed")

    calls = []
    monkeypatch.setattr(fcntl, "F_FULLFSYNC", 51, raising=False)
    monkeypatch.setattr(fcntl, "fcntl", control)
    monkeypatch.setattr(os, "fsync", lambda _: calls.append("fsync"))
    with pytest.raises(OSError, match="failed") if error == errno.EIO else nullcontext():
        sync_directory(tmp_path)
    assert calls == wanted


def test_only_one_module_syncs_files():
    sources = (path for package in ("rmb_peer", "relay") for path in (ROOT / package).rglob("*.py"))
    assert [path.name for path in sources if re.search(rb"os\.f(data)?sync", path.read_bytes())] == ["disk_sync.py"]


@pytest.mark.parametrize(("allowed", "wanted"), [(10_240, [8192]), (256, [])])
def test_a_rejected_limit_of_open_files_is_lowered(monkeypatch, allowed, wanted):
    def set_limit(_resource, limits):
        if limits[0] > allowed:
            raise ValueError("current limit exceeds maximum limit")
        accepted.append(limits[0])

    accepted = []
    monkeypatch.setattr(resource, "getrlimit", lambda _: (256, resource.RLIM_INFINITY))
    monkeypatch.setattr(resource, "setrlimit", set_limit)
    raise_open_files()
    assert accepted == wanted


def test_a_long_socket_path_needs_no_proc(tmp_path, monkeypatch):
    (folder := tmp_path / ("long" * 40)).mkdir()
    monkeypatch.setattr(Path, "is_dir", lambda path: not path.is_relative_to("/proc"))
    with socket.socket(socket.AF_UNIX) as server, socket.socket(socket.AF_UNIX) as client:
        with socket_address(folder / "socket") as address:
            server.bind(address)
        server.listen()
        with socket_address(folder / "socket") as address:
            client.connect(address)
    assert (folder / "socket").is_socket()
    assert not Path(address).parents[1].exists()


def test_keepalive_probes_use_the_option_of_macos(monkeypatch):
    option = getattr(socket, "TCP_KEEPIDLE", None) or socket.TCP_KEEPALIVE
    with socket.socket() as tcp, monkeypatch.context() as patch:
        patch.setattr(sys, "platform", "darwin")
        patch.setattr(socket, "TCP_KEEPALIVE", option, raising=False)
        patch.delattr(socket, "TCP_KEEPIDLE", raising=False)
        probe_after(SimpleNamespace(get_extra_info=lambda _: tcp), 7)
        assert tcp.getsockopt(socket.IPPROTO_TCP, option) == 7


async def test_other_users_can_reach_the_socket_for_connections(monkeypatch):
    monkeypatch.setattr(listener, "sys", SimpleNamespace(platform="darwin"))
    with listener._socket_address() as address:
        async with await listener.Listener._listen(SimpleNamespace(_accept=print), address, None):
            assert Path(address).stat().st_mode & 0o006 == 0o006
            assert all(folder.stat().st_mode & 0o001 for folder in Path(address).parents)
    assert not Path(address).parent.exists()

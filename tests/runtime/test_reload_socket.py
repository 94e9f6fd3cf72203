"""How the socket for reloads is found, and who may use it."""

import asyncio
import os

import pytest

from rmb_peer.runtime.configuration import reload_socket
from rmb_peer.runtime.configuration.reload_socket import find_sockets, request_reload, serving_reloads
from rmb_peer.runtime.configuration.reloads import ReloadResult
from tests.support.waiting import PATIENCE_S


@pytest.mark.parametrize("is_abstract", sorted({False, reload_socket.IS_ABSTRACT}))
async def test_a_program_is_found_by_a_link_or_its_target(tmp_path, monkeypatch, is_abstract):
    monkeypatch.setattr(reload_socket, "IS_ABSTRACT", is_abstract)
    (link := tmp_path / "link").symlink_to(target := tmp_path / "target")
    async with serving_reloads("gateway", [link], lambda: ReloadResult(["allow"])):
        for path in (link, target):
            (name,) = find_sockets("gateway", [path], None)
            assert await asyncio.to_thread(request_reload, name, PATIENCE_S) == ReloadResult(["allow"])


@pytest.mark.skipif(not reload_socket.IS_ABSTRACT, reason="elsewhere, the file's mode keeps other users out")
async def test_another_user_causes_no_reload(tmp_path, monkeypatch):
    monkeypatch.setattr(reload_socket, "_user_of", lambda _: os.geteuid() + 1)
    async with serving_reloads("gateway", [tmp_path], ReloadResult):
        (name,) = find_sockets("gateway", [tmp_path], None)
        reader, writer = await asyncio.open_unix_connection(f"\0{name}")
        assert await reader.read() == b""
        writer.close()

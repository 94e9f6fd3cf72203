"""Operator commands reach a running bridge through its socket, and every failure is one clear error."""

import socket
import stat
from contextlib import suppress

import pytest

from rmb_peer.bridges.control import SOCKET, NotRunning, send_command, serve_commands
from rmb_peer.protocol.errors import BadRequest, OtherError
from rmb_peer.runtime.network.unix_socket import socket_address
from tests.support.waiting import until


async def handle(request):
    if request["command"] == "wrong":
        raise BadRequest("no such subscription")
    return {"message": request["text"]}


async def test_responses_and_errors(tmp_path):
    data = tmp_path / ("long" * 40)
    async with serve_commands(data, handle):
        assert stat.S_IMODE((data / SOCKET).stat().st_mode) == 0o600
        with pytest.raises(BadRequest, match="no such subscription"):
            await send_command(data, {"command": "wrong"})
        with pytest.raises(OtherError, match="KeyError"):
            await send_command(data, {"command": "echo"})
        assert await send_command(data, {"command": "echo", "text": "a\nb"}) == {"message": "a\nb"}
    with pytest.raises(NotRunning):
        await send_command(data, {"command": "echo"})


@pytest.mark.parametrize("is_killed", [False, True])
async def test_the_socket_returns_after_a_second_bridge_has_ended(tmp_path, monkeypatch, is_killed):
    async def responds():
        with suppress(NotRunning):
            return await send_command(tmp_path, {"command": "echo", "text": "first"})

    monkeypatch.setattr("rmb_peer.bridges.control.CHECK_EVERY_S", 0.01)
    async with serve_commands(tmp_path, handle):
        (tmp_path / SOCKET).unlink()
        if is_killed:
            with socket.socket(socket.AF_UNIX) as left, socket_address(tmp_path / SOCKET) as address:
                left.bind(address)
        await until(responds)
        assert stat.S_IMODE((tmp_path / SOCKET).stat().st_mode) == 0o600


async def test_a_bridge_runs_without_a_writable_data_directory(tmp_path, caplog):
    (tmp_path / "file").touch()
    async with serve_commands(tmp_path / "file", handle):
        assert "cannot open the control socket" in caplog.text

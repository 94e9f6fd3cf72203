"""A gateway that joins at its first start, with an invitation in its environment."""

import asyncio
import json
from contextlib import nullcontext
from dataclasses import replace

import pytest

from rmb_peer.commands import run
from rmb_peer.commands.joining import MNEMONIC, first_start
from rmb_peer.commands.joining.attempt import JoinFailed
from rmb_peer.commands.joining.directory import SiteDirectory
from rmb_peer.gateway.configuration.config import load_site
from rmb_peer.protocol.secret import mnemonic_of
from tests.commands.joining.test_network import gateway
from tests.support.named_network import named_relay
from tests.support.ports import CLOSED
from tests.support.processes import background, run_here, start_peer
from tests.support.waiting import PATIENCE_S

pytestmark = pytest.mark.slow


@pytest.fixture
def start(monkeypatch):
    """Run the first step of a gateway in a thread."""
    monkeypatch.setattr(first_start, "_ending_on_sigterm", nullcontext)
    monkeypatch.setattr(first_start, "setup_logging", lambda *_: None)
    return lambda folder, **flags: asyncio.to_thread(first_start.joined_site, {"config": folder, **flags}, {}, None)


async def sites(relay):
    return (await relay.command("sites", "--json"))[1].count('"porto"')


async def logged(process, text):
    async with asyncio.timeout(PATIENCE_S):
        while text not in (line := (await process.stderr.readline()).decode()):
            assert line, "the process has ended"
    return json.loads(line)


@pytest.mark.release
async def test_interrupted_and_racing_starts_make_one_site(tmp_path, monkeypatch, start):
    folder, file = tmp_path / "site", tmp_path / "invitation"
    async with named_relay(tmp_path / "relay") as relay:
        file.write_text((await relay.invite("--for", "porto", "--once")).text() + "\n")
        monkeypatch.setenv("RMB_INVITATION_FILE", str(file))
        folder.mkdir()
        (folder / MNEMONIC).touch()  # killed before the write
        with monkeypatch.context() as patched, pytest.raises(ZeroDivisionError):  # killed after using the invitation
            patched.setattr(SiteDirectory, "save", lambda *_: 1 / 0)
            await start(folder, key_type="ed25519")
        mnemonic = (folder / MNEMONIC).read_text()
        assert set(await asyncio.gather(*(start(folder, key_type="ed25519") for _ in "ab"))) == {
            folder / "gateway.toml"
        }
        assert ((folder / MNEMONIC).read_text(), await sites(relay)) == (mnemonic, 1)
        assert load_site(folder).key_type == "ed25519"
    file.unlink()
    assert await start(folder) == folder / "gateway.toml"  # without the invitation and the relay


@pytest.mark.release
async def test_a_new_identity_never_takes_the_redis_of_another(tmp_path, monkeypatch, start, capsys):
    old, new = tmp_path / "old", tmp_path / "new"
    async with named_relay(tmp_path / "relay") as relay:
        redis = relay.redis_url.partition("?")[0] + "?db=1"
        monkeypatch.setenv("RMB_INVITATION", (await relay.invite("--for", "porto", "--once")).text())
        await start(old, redis=redis)
        async with gateway(old) as running:
            twin = running.twin.id
        (tmp_path / "store/appendonlydir").mkdir(parents=True)
        for flags, found in [({"redis": redis}, f"twin {twin}"), ({"data": tmp_path / "store"}, "a gateway")]:
            with pytest.raises(JoinFailed, match=f"holds the data of {found}, .* RMB_MNEMONIC"):
                await start(new, **flags)
            assert [path.name for path in new.iterdir()] == [".gitignore"]
        monkeypatch.setenv("RMB_MNEMONIC", (old / MNEMONIC).read_text())
        await start(new, redis=redis)
        await start(new)
        assert ((new / MNEMONIC).read_text(), capsys.readouterr().err) == ((old / MNEMONIC).read_text(), "")
        monkeypatch.setenv("RMB_MNEMONIC", mnemonic_of(bytes(16)))
        await start(new)
        assert "RMB_MNEMONIC is ignored" in capsys.readouterr().err


async def test_the_gateway_waits_for_the_relay_and_runs_once_it_has_joined(tmp_path):
    async with named_relay(tmp_path / "relay") as relay:
        invitation = await relay.invite("--for", "porto", "--once")
        unreachable = replace(invitation, relay=f"ws://127.0.0.1:{CLOSED}")
        for one, text in [(unreachable, "cannot join yet"), (invitation, "connected")]:
            env = {"RMB_INVITATION": one.text(), "RMB_CONFIG": str(tmp_path / "site")}
            async with background(await start_peer(env=env)) as process:
                await logged(process, text)
                process.terminate()
                assert await process.wait() == 0
        assert await sites(relay) == 1


@pytest.mark.parametrize(
    ("env", "text"),
    [
        ({"RMB_INVITATION": "nonsense"}, "invitation"),
        ({"RMB_INVITATION_FILE": "missing"}, "cannot read the invitation file missing"),
        ({"RMB_INVITATION_FILE": "rmbjoin" + "2" * 99}, "holds an invitation instead of a path"),
        ({"RMB_INVITATION": "a", "RMB_INVITATION_FILE": "b"}, "not both"),
    ],
)
@pytest.mark.usefixtures("start")
async def test_an_unusable_invitation_is_wrong_usage(tmp_path, env, text):
    ended = await run_here(run.main, "--config", str(tmp_path / "site"), env=env)
    assert (ended.code, text in ended.err, list(tmp_path.iterdir())) == (2, True, []), ended.err


async def test_a_site_that_others_can_change_is_used_only_if_it_is_named(tmp_path, monkeypatch, start):
    monkeypatch.chdir(tmp_path)
    (folder := tmp_path / "rmb-gateway").mkdir()
    (folder / "gateway.toml").write_text('mnemonic-file = "me.mnemonic"')
    folder.chmod(0o777)
    with pytest.raises(JoinFailed, match="other users can write"):
        await start(None)
    assert await start(folder) == folder / "gateway.toml"

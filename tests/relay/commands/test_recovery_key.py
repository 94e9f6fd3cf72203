"""`rmb-relay recovery-key`, and what status and invitations say afterwards."""

import json
import time
from asyncio import to_thread
from dataclasses import replace

import pytest

from relay import cli
from relay.directory.contacts import ContactBook
from relay.directory.identity import read_network
from relay.network.recovery_key import read_recovery_key, write_recovery_key
from relay.network.too_old import too_old, too_old_lines
from relay.start_failed import StartFailed
from relay.store import keys
from rmb_peer.protocol.directory.entry import Version
from rmb_peer.protocol.directory.facts import Removal, Site, sign_fact
from rmb_peer.protocol.directory.keys import NetworkKeys
from rmb_peer.protocol.directory.state import Directory
from rmb_peer.protocol.invitation import read_invitation
from rmb_peer.protocol.signatures import Ed25519Signer
from rmb_peer.protocol.user_agent import user_agent
from tests.support.directory import key_of
from tests.support.named_network import named_relay
from tests.support.partners import partner_command
from tests.support.services import emptied
from tests.support.waiting import until

pytestmark = pytest.mark.slow


@pytest.fixture
async def redis(store_of_worker):
    async with emptied(store_of_worker) as client:
        yield client


async def rejection(relay, *words):
    code, _, errors = await relay.command("recovery-key", *map(str, words))
    assert code == 1, errors
    return errors


@pytest.mark.release
async def test_it_is_created_once_at_the_primary_and_reaches_relays_and_invitations(tmp_path, capsys):
    async def status(relay):
        (config := tmp_path / "relay.toml").write_text(f'redis = "{relay.redis_url}"\n')
        await to_thread(cli.main, ["status", f"--config={config}", f"--url=http://{relay.name}", "--interval-s=0"])
        return capsys.readouterr().out

    file, other = tmp_path / "recovery.key", tmp_path / "other.key"
    async with named_relay(tmp_path / "a") as a, named_relay(tmp_path / "b", join=await a.invite("--relay")) as b:
        assert "rmb-relay recovery-key FILE" in await status(a)
        assert a.name in await rejection(b, file) and not file.exists()
        code, out, errors = await a.command("recovery-key", str(file), "--json")
        key = read_recovery_key(file).account
        assert json.loads(out) == {"network": "acme", "recovery_key": key.hex(), "created": True, "too_old": []}
        assert (code, file.stat().st_mode & 0o777) == (0, 0o600) and "offline" in errors
        assert key.hex() in await status(a)
        pinned = NetworkKeys(a.live.network.key, key)
        await until(lambda: b.live.network.keys == pinned)
        for words in (["--for", "porto"], ["--address"], ["--relay"]):
            assert (await a.invite(*words)).keys == pinned
        assert read_invitation((await partner_command(a, "invite", "globex"))["invitation"]).keys == pinned

        file.chmod(0o755)
        assert (await b.command("recovery-key", str(file)))[0] == 0
        assert "already" in await rejection(a, other) and not other.exists()
        write_recovery_key(other)
        assert "another key" in await rejection(a, other, "--existing")

        later = replace(await a.invite("--relay"), known=pinned._replace(generation=5, replacement=key_of(5)))
        with pytest.raises(StartFailed, match="signing key"):
            async with named_relay(tmp_path / "c", join=later):
                pass


async def test_no_key_is_endorsed_that_is_unsaved_unintended_or_on_the_relay(tmp_path):
    file, data = tmp_path / "key", tmp_path / "a"
    async with named_relay(data) as a:
        assert "cannot write" in await rejection(a, tmp_path / "missing" / "key")
        assert "data directory" in await rejection(a, data / "key", "--data", data)
        assert "cannot read" in await rejection(a, file, "--existing")
        file.write_text("secret words")
        assert "--existing" in await rejection(a, file)
        assert "holds no recovery key" in (errors := await rejection(a, file, "--existing")) and "secret" not in errors
        file.write_bytes(await a.redis.get(keys.IDENTITY))
        assert "would leak" in await rejection(a, file, "--existing")
        assert (await read_network(a.redis)).keys.recovery is None
        file.write_text("5e" * 32)
        assert (await a.command("recovery-key", str(file), "--existing"))[0] == 0
        assert (await read_network(a.redis)).keys.recovery == read_recovery_key(file).account


async def test_only_those_known_to_follow_are_not_named(redis):
    book, signer = ContactBook(redis, time.time), Ed25519Signer(bytes(32))
    for twin, agent in enumerate((user_agent("0.11.0", partners=True), user_agent("0.11.0"), ""), 1):
        book.signed_in(twin, agent)
    await book.write()
    names = "new", "adopted", None, "unseen", "removed"
    facts = [Site(twin, key_of(twin), name) for twin, name in enumerate(names, 1)] + [Removal(5, (key_of(5),))]
    found = await too_old(redis, Directory(sign_fact(signer, fact, Version(1, 1)) for fact in facts))
    assert [line.rpartition(": ")[2] for line in too_old_lines(found)] == ["3, adopted", "unseen"]

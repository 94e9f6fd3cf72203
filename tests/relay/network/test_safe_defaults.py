"""In a network, `invite --for` admits one site, unless the relay runs with `--no-safe-defaults`."""

import json

import pytest

from relay.settings.flags import parse_arguments
from relay.start_failed import StartFailed
from rmb_peer.protocol.directory.facts import Defaults
from tests.relay.network.test_relays import host  # noqa: F401
from tests.support.hosted_registry import signer

# ruff: noqa: F811
slow = pytest.mark.slow


async def is_once(relay):
    return json.loads((await relay.command("invite", "--for", "porto", "--json"))[1])["once"]


@pytest.mark.parametrize(
    ("line", "flags", "expected"),
    [
        ("", [], None),
        ("safe-defaults = true", [], True),
        ('safe_defaults = "no"', [], False),
        ("no-safe-defaults = true", [], False),
        ("safe-defaults = true", ["--no-safe-defaults"], False),
    ],
)
def test_false_differs_from_no_value(tmp_path, line, flags, expected):
    (file := tmp_path / "relay.toml").write_text(f'network = "acme"\n{line}')
    assert parse_arguments(["--config", str(file), *flags]).network.safe_defaults is expected


@pytest.mark.release
@slow
async def test_only_the_present_flag_counts(host):
    one = await host("a")
    with pytest.raises(StartFailed, match="add --network"):
        await one.start("--safe-defaults")
    relay = await one.found("--no-safe-defaults")
    assert not await is_once(relay)
    await relay.live.writer.add(Defaults(False))  # as 0.10.0 has stored it
    await one.stop()
    relay = await one.found()
    assert await is_once(relay)
    assert "turned safe defaults off" in (await relay.command("history"))[1]


@slow
async def test_an_invitation_for_one_named_site_is_single_use_unless_the_operator_says_otherwise(host):
    relay = await (await host("a")).found()
    for words, second in (
        (["--for", "porto"], 401),
        (["--for", "faro", "--reusable"], 201),
        (["--for", "braga", "--uses", "2"], 201),
        (["--for", "fleet", "--names", "shop-*"], 201),
        ([], 201),
    ):
        ticket = (await relay.invite(*words)).ticket
        names = ("shop-1", "shop-2") if "--names" in words else (None, None)
        codes = [(await relay.claim(signer(f"{ticket}{n}"), ticket, name))[0] for n, name in enumerate(names)]
        assert codes == [201, second], words

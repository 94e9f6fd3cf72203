"""The network's setting `--safe-defaults`, its invitations, and the files of the sites that join with them."""

import json
import shutil
import tomllib

import pytest

from relay.settings.flags import parse_arguments
from relay.start_failed import StartFailed
from rmb_peer.sdk.client import Client
from tests.commands.joining.test_network import command, gateway, join
from tests.relay.network.replicated.test_network import cluster  # noqa: F401
from tests.relay.network.test_relays import host  # noqa: F401
from tests.support.hosted_registry import signer
from tests.support.waiting import PATIENCE_S, until

# ruff: noqa: F811
slow = pytest.mark.slow
SAFE = {
    "keep-children": True,
    "least-format": 2,
    "max-delete": "50%",
    "pin-partner-names": True,
    "report-problems": True,
}


def safe_values(folder):
    written = tomllib.loads((folder / "gateway.toml").read_text())
    return {name: written[name] for name in SAFE if name in written}


async def is_safe(relay):
    return (await relay.invite("--address")).safe_defaults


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


@slow
async def test_the_setting_belongs_to_the_network_until_its_primary_turns_it_off(host, caplog):
    a, b = await host("a"), await host("b")
    with pytest.raises(StartFailed, match="add --network"):
        await a.start("--safe-defaults")
    assert not await is_safe(await a.found())
    await a.stop()
    await a.found("--safe-defaults")
    await a.stop()
    assert await is_safe(await a.found())
    await b.join(a.relay)
    await b.stop()
    await b.start("--no-safe-defaults")
    assert "--no-safe-defaults has no effect at this relay" in caplog.text
    assert (await b.relay.command("promote", "--force"))[0] == 0
    assert (await b.relay.invite("--for", "porto")).safe_defaults
    await b.stop()
    assert not await is_safe(await b.start("--no-safe-defaults"))
    await until(lambda: is_safe(a.relay), equals=False)
    history = (await a.relay.command("history"))[1]
    assert [history.count(f"turned safe defaults {word}") for word in ("on", "off")] == [1, 1]


@slow
async def test_the_relays_of_a_px_cluster_may_all_start_with_the_flag(cluster):
    relays = await cluster.start(range(3), "--network", "acme", "--safe-defaults")
    for relay in relays:
        await until(lambda relay=relay: is_safe(relay))


@slow
async def test_an_invitation_for_one_named_site_is_single_use_unless_the_operator_says_otherwise(host):
    relay = await (await host("a")).found("--safe-defaults")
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


@slow
async def test_only_a_new_file_gets_the_values_and_a_lost_machine_gets_them_again(host, tmp_path):
    one = await host("a")
    old = await join(await (await one.found()).invite("--for", "old"), tmp_path / "old")
    await one.stop()
    relay = await one.found("--safe-defaults")
    await join(await relay.invite("--address"), tmp_path / "old")
    assert safe_values(tmp_path / "old") == {}

    invitation = await relay.invite("--for", "porto", "--report-problems")
    porto = await join(invitation, folder := tmp_path / "porto")
    saved = shutil.copy(folder / "me.mnemonic", tmp_path)
    shutil.rmtree(folder)
    assert (await join(invitation, folder, "--mnemonic-file", saved))["twin"] == porto["twin"]
    assert safe_values(folder) == SAFE

    async with gateway(folder), gateway(tmp_path / "old"), Client(old["redis"]) as client:
        await client.call("porto", "rmb.version", timeout_s=PATIENCE_S)
        code, out = await command("doctor", "--config", folder, "--to", "old")
        assert (code, "paste" in out) == (0, False), out


@slow
async def test_the_lines_of_doctor_can_be_pasted_into_a_file_with_tables(host, tmp_path):
    await join(await (await (await host("a")).found()).invite("--for", "old"), folder := tmp_path / "old")
    file = folder / "gateway.toml"
    table = '[[serve]]\ncommand = "greet"\nprogram = "true"\nallow = []\n'
    file.write_text(f"report_problems = false\n{file.read_text()}{table}")
    code, out = await command("doctor", "--config", folder)
    assert code == 0, out
    lines = out.partition(f"at the top of {file}")[2].partition("\n")[2]
    assert json.loads((await command("doctor", "--config", folder, "--json"))[1])[-1]["advice"] == lines.strip()
    file.write_text(lines + file.read_text())
    assert safe_values(folder).keys() == SAFE.keys() - {"report-problems"}
    code, out = await command("doctor", "--config", folder)
    assert (code, "paste" in out) == (0, False), out

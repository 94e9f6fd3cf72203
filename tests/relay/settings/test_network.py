"""The flags of a named network: the defaults that they change, and what they exclude."""

import pytest

from relay.cli import main
from relay.settings.flags import parse_arguments
from relay.settings.parser import WrongSetting
from rmb_peer.protocol.invitation import Invitation

KEY = bytes(32)
FOR_RELAY = Invitation("wss://relay.example.org", KEY, network_key=KEY, relay_ticket="secret").text()
FOR_SITE = Invitation("wss://relay.example.org", KEY, ticket="secret", network_key=KEY).text()


@pytest.mark.parametrize(
    ("flags", "expected"),
    [
        ("", (False, 8080, "open", "all")),
        ("--network acme", (True, 8443, "ticket", "members")),
        (f"--join {FOR_RELAY}", (True, 8443, "ticket", "members")),
        ("--network acme --tls off --registry-read all", (False, 8080, "ticket", "all")),
        ("--network acme --trusted-proxy 10.0.0.1", (False, 8080, "ticket", "members")),
        ("--network acme --tls-cert chain.pem --admission open", (False, 8080, "open", "all")),
    ],
    ids=["none", "network", "join", "off", "proxy", "certificate"],
)
def test_a_network_has_safe_defaults_that_the_operator_can_change(flags, expected):
    config = parse_arguments(["--domain", "relay.example.org:8443", *flags.split()], raises=True)
    limits = config.limits
    assert (limits.tls_own, config.listen_port, limits.admission, limits.registry_read) == expected


@pytest.mark.parametrize(
    ("flags", "reason"),
    [
        ("--network acme --substrate wss://chain.example.org", "cannot use tfchain"),
        ("--network acme --registry https://other.example.org", "--join"),
        ("--network acme --registry file:twins.json", "remove --registry"),
        ("--network acme --admission list --admit 1", "replaces --admission list"),
        ("--network acme --admission-scope sign-in", "remove --admission-scope"),
        ("--network 7", "--network"),
        (f"--network acme --join {FOR_RELAY}", "not both"),
        (f"--join {FOR_SITE}", "is for a site"),
        ("--join-file missing.txt", "cannot read"),
    ],
    ids=lambda text: text[:45],
)
def test_a_contradiction_is_rejected_with_its_reason(flags, reason):
    with pytest.raises(WrongSetting, match=reason):
        parse_arguments(flags.split(), raises=True)


def test_the_network_comes_from_a_file_or_a_variable_and_an_invitation_stays_secret(tmp_path, monkeypatch, capsys):
    (config := tmp_path / "relay.toml").write_text('network = "acme"\n')
    assert parse_arguments([f"--config={config}"]).network.name == "acme"
    (file := tmp_path / "invitation").write_text(f"{FOR_RELAY}\n")
    assert parse_arguments([f"--join-file={file}"]).network.join == FOR_RELAY
    monkeypatch.setenv("RMB_RELAY_JOIN", FOR_RELAY)
    assert FOR_RELAY not in repr(parse_arguments([]))
    assert main(["check-config", f"--data={tmp_path / 'data'}"]) == 0
    assert {'join = "***"  # environment', 'tls = "own"  # default'} <= set(capsys.readouterr().out.splitlines())


def test_an_invitation_given_as_a_file_name_is_not_shown():
    with pytest.raises(WrongSetting, match="holds an invitation instead of a path") as raised:
        parse_arguments(["--join-file", FOR_RELAY], raises=True)
    assert FOR_RELAY not in str(raised.value)


@pytest.mark.parametrize("name", ["network", "join-file"])
def test_an_empty_flag_does_not_start_an_open_relay(name):
    with pytest.raises(WrongSetting, match=f"--{name}"):
        parse_arguments([f"--{name}="], raises=True)


@pytest.mark.parametrize(("name", "join"), [("acme", None), (None, FOR_RELAY)], ids=["network", "join"])
def test_a_file_may_leave_the_unused_settings_empty(name, join, tmp_path):
    (config := tmp_path / "relay.toml").write_text(f'network = "{name or ""}"\njoin = "{join or ""}"\njoin-file = ""\n')
    network = parse_arguments([f"--config={config}"], raises=True).network
    assert (network.name, network.join, network.is_blank) == (name, join, False)

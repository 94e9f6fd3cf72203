"""A relay warns at its start about what its settings leave open."""

import pytest

from relay.commands import run
from relay.settings.flags import parse_arguments

PUBLIC = ("--domain", "relay.test")


@pytest.mark.parametrize(
    ("flags", "expected"),
    [
        (("--listen", "127.0.0.1:0", "--domain", "localhost:8080"), []),
        ((), []),
        (("--listen", "0.0.0.0:0", "--admission", "open"), ["any twin may connect", "any client can list"]),
        ((*PUBLIC, "--registry", "none"), ["any twin may connect"]),
        ((*PUBLIC, "--admission", "ticket"), ["any client can list"]),
        ((*PUBLIC, "--admission", "ticket", "--registry-read", "members"), []),
        ((*PUBLIC, "--network-key", "0" * 64), []),
        ((*PUBLIC, "--network", "acme", "--tls-cert", "cert.pem"), ["this relay listens on port 8080, but"]),
        ((*PUBLIC, "--network", "acme", "--tls-cert", "cert.pem", "--listen", ":8080"), []),
    ],
)
def test_warnings(flags, expected, monkeypatch, caplog):
    async def stop_at_once(config, words):
        pass

    monkeypatch.setattr(run, "_run", stop_at_once)
    monkeypatch.setattr(run, "setup_logging", lambda *_: None)
    assert run.main(list(flags)) == 0
    warnings = [one.getMessage() for one in caplog.records if one.levelname == "WARNING"]
    assert len(warnings) == len(expected) and all(map(str.startswith, warnings, expected))


def test_with_a_network_key_the_stored_data_decides_the_port():
    assert parse_arguments(["--domain", "relay.test", "--network-key", "0" * 64]).network.is_port_undecided

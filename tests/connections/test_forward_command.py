"""The arguments, addresses and standard streams with which `rmb-peer forward` starts or does not."""

import socket
import subprocess
import sys

import pytest

from rmb_peer.commands import forward
from tests.support.ipv6 import needs_ipv6
from tests.support.ports import CLOSED, server_port
from tests.support.waiting import PATIENCE_S

NO_REDIS = ("-r", f"redis://127.0.0.1:{CLOSED}")


@pytest.mark.parametrize("start", ["7001", "--stdio"])
@pytest.mark.parametrize("rest", ["lisbon pg", "lisbon/pg", "--timeout 3 lisbon pg", "lisbon --timeout 3 pg"])
def test_a_service_is_one_word_or_two(start, rest):
    found = forward.parse_arguments([start, *rest.split(), *NO_REDIS])
    assert (found.listen, found.site, found.command) == (("", 7001) if start == "7001" else None, "lisbon", "pg")


@pytest.mark.parametrize("words", ["7001 lisbon", "lisbon pg", "lisbon/pg", "--stdio lisbon", "--stdio 7001 lisbon pg"])
def test_wrong_words_get_both_forms(words, capsys):
    with pytest.raises(SystemExit):
        forward.parse_arguments([*words.split(), *NO_REDIS])
    assert "expected PORT SITE COMMAND, or --stdio SITE COMMAND" in capsys.readouterr().err


@needs_ipv6
@pytest.mark.parametrize("host", ["", "localhost:"])
def test_the_address_that_is_in_use_is_named(host, capsys, monkeypatch):
    monkeypatch.setattr("rmb_peer.runtime.logs.setup_logging", lambda *_: None)
    monkeypatch.setattr("rmb_peer.runtime.processes.server.run_until_signalled", lambda *_, **__: None)
    port = server_port()  # free on 127.0.0.1 too
    with socket.create_server(("::1", port), family=socket.AF_INET6):
        assert forward.main([f"{host}{port}", "lisbon", "pg", *NO_REDIS]) == 1
    assert f"cannot listen on [::1]:{port}: Address already in use" in capsys.readouterr().err


@pytest.mark.slow
@pytest.mark.parametrize(
    ("redirection", "text"),
    [
        ("<&-", "standard input is not open for reading"),
        ("<&1", "standard input is not open for reading"),
        (">&-", "standard output is not open for writing"),
    ],
)
def test_an_unusable_standard_stream_is_reported(redirection, text):
    words = (sys.executable, "-m", "rmb_peer", "forward", "--stdio", "lisbon", "pg", *NO_REDIS)
    shell = ("sh", "-c", f'exec "$@" {redirection}', "sh", *words)
    done = subprocess.run(shell, input="", capture_output=True, text=True, timeout=PATIENCE_S, check=False)
    assert (done.returncode, done.stdout) == (1, "")
    assert text in done.stderr

"""Tables and long lines on a narrow terminal."""

import re
import sys

import pytest

from rmb_peer.runtime.display.tables import print_table, wrapped


@pytest.mark.parametrize("columns", [40, 57, 58, 59, 60, 80, 200])
def test_no_word_is_broken(columns, capsys, monkeypatch):
    monkeypatch.setenv("COLUMNS", str(columns))
    monkeypatch.setenv("TERM", "xterm")
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
    row = ("wss://relay-two.example.org:8443", "connected", "no connection to the relay because it is unreachable")
    print_table(("relay", "state", "last error"), [row])
    print(wrapped("to see the messages that wait, run `rmb-peer dead list --json` there"))
    shown = re.sub(r"\x1b\[[0-9;]*m", "", capsys.readouterr().out)
    assert max(map(len, shown.splitlines())) <= columns
    assert all(word in shown for word in (*" ".join(row).split(), "`rmb-peer dead list --json`"))

"""The pongs with a gateway's problems."""

import pytest

from rmb_peer.protocol.problem_reports import END, Reported, encode_report, read_problem


def test_a_report_has_each_problem_once():
    first, second = Reported("a" * 64, "critical"), Reported("s3_down", "warning")
    *pongs, end = encode_report([second, first, second])
    assert ([*map(read_problem, pongs)], end) == ([first, second], END)


@pytest.mark.parametrize(
    "text", [b'a"} error', b"\x1b error", b"\xff error", b"a" * 65 + b" error", b"a b", b"a error\n"]
)
def test_only_plain_codes_are_read(text):
    assert read_problem(b"problem " + text) is None

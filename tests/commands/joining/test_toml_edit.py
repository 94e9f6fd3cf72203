"""Editing a configuration file keeps what its owner wrote."""

import pytest

from rmb_peer.commands.joining.toml_edit import with_settings


@pytest.mark.parametrize(
    ("before", "after"),
    [
        ('relay = ["a"]  # ours [1]\n', 'relay = ["a", "b"]  # ours [1]\n'),
        ('relay = [\n    "a",  # ours\n]\n', 'relay = [\n    "a",  # ours\n    "b",\n]\n'),
        ('relay = [\n    "a"\n]', 'relay = [\n    "a"\n, "b"]\n'),
        ('Relay = "a" # ours\r\nx = 1\r\n', '# Relay = "a" # ours\r\nRelay = ["a", "b"]\r\nx = 1\r\n'),
        ('x = """\n[y]\nrelay = 1\n"""\n', 'x = """\n[y]\nrelay = 1\n"""\nrelay = ["a", "b"]\n'),
        ("x = 1\n\n# why\n[t]\nrelay = 1\n", 'x = 1\nrelay = ["a", "b"]\n\n# why\n[t]\nrelay = 1\n'),
        ("[t]\n", 'relay = ["a", "b"]\n[t]\n'),
    ],
)
def test_a_relay_is_added(before, after):
    assert with_settings(before, {"relay": ["a", "b"]}) == after
    assert with_settings(after, {"relay": ["a", "b"]}) == after

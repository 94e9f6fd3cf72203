"""The filter holds back exactly the commands that can change the user, however the bytes are cut."""

import pytest
from hiredis import pack_command
from hypothesis import given
from hypothesis import strategies as st

from rmb_peer.apps.command_filter import CommandFilter, read_greeting

HELD = [b"AUTH", b"hello", b"ReSeT"]
ARGUMENTS = st.lists(st.binary(max_size=12) | st.just(b"\r\n*1\r\n$5\r\nRESET\r\n"), max_size=3)


def pieces(data, step):
    one = CommandFilter()
    one.holds_all = False
    for at in range(0, len(data), step):
        one.feed(data[at : at + step])
        while piece := one.take():
            yield piece


@given(st.lists(st.tuples(st.sampled_from([*HELD, b"LPUSH", b"eval_ro"]), ARGUMENTS)), st.integers(1, 200))
def test_commands_keep_their_bytes_and_order(commands, step):
    packed = [pack_command((name, *words)) for name, words in commands]
    found = list(pieces(b"\r\n".join(packed), step))
    assert [one for one in found if isinstance(one, list)] == [[name, *w] for name, w in commands if name in HELD]
    assert b"".join(pack_command(tuple(one)) if isinstance(one, list) else one for one in found) == b"".join(packed)


@pytest.mark.parametrize("step", [1, 100])
@pytest.mark.parametrize(
    "data",
    [
        b"RESET\r\n",
        b"*0\r\n",
        b"*-1\r\n",
        b"*1\rx$5\r\nRESET\r\n",
        b"*1\r\n$05\r\nRESET\r\n",
        b"*1\r\n$5\r\nRESETxx\r\n",
        b"*1\r\n$6\r\nRESET\0\r\n",
        b"*2\r\n$3\r\nGET\r\n$-1\r\n",
        b"*2\r\n$4\r\nAUTH\r\n$5000\r\n",
        b"*" + b"1" * 20,
    ],
)
def test_other_forms_are_rejected(data, step):
    with pytest.raises(ValueError, match=r"bulk strings|log in first"):
        list(pieces(data, step))


def test_no_credentials_stay_in_hello():
    assert read_greeting(b"HELLO 3 AUTH a b SETNAME n auth c d".split()) == ([b"c", b"d"], b"HELLO 3 SETNAME n".split())
    assert read_greeting(b"HELLO 3 AUTH\0 default x".split()) is None


def test_no_command_passes_before_the_login():
    commands = CommandFilter()
    commands.feed(pack_command((b"GET", b"key")))
    assert commands.take() == [b"GET", b"key"]


@pytest.mark.parametrize("command", [b"GET key", b"AUTH a b c", b"HELLO 3 AUTH a", b"HELLO 3 AUTH\0 default x y"])
def test_other_commands_and_options_are_no_greeting(command):
    assert read_greeting(command.split()) is None

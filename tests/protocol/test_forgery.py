"""Values that callers choose are recognised when they spell parts of an envelope; ordinary ones never are."""

import string
import uuid
from random import Random

import pytest

from rmb_peer.protocol.forgery import (
    PLAINTEXT_TAG,
    contains_header,
    is_safe_to_repeat,
    is_simple_session,
    safe_uid,
    tag_plaintext,
)
from rmb_peer.protocol.pb.envelope_pb2 import Envelope


@pytest.mark.parametrize("times", ["170000000060", "01700000060", "999999999999999999", "1700000000" + "9" * 19])
@pytest.mark.parametrize("source_session", ["", "web"])
def test_every_way_to_write_a_lifetime_is_found(times, source_session):
    uid = f"u{times}7{source_session}42reboot"
    assert not is_safe_to_repeat(uid, None, 7)
    assert is_safe_to_repeat(uid, None, 8)


def test_ten_digits_are_too_few_for_a_lifetime():
    assert (contains_header("1" * 10 + "742x", 7), contains_header("1" * 11 + "742x", 7)) == (False, True)


def test_the_ids_of_all_implementations_are_accepted():
    rng = Random(1)
    for _ in range(5000):
        uid, twin = uuid.UUID(int=rng.getrandbits(128), version=4), rng.randint(1, 9)
        session = rng.choice(
            [str(uid), f"tf-{twin}", "".join(rng.choices(string.ascii_lowercase + string.digits, k=10))]
        )
        assert is_simple_session(session)
        assert is_safe_to_repeat(uid.hex, session, twin)
        assert not contains_header(str(uid), twin)


@pytest.mark.parametrize(
    ("session", "safe", "simple"),
    [
        ("42vm.stop", False, False),
        ('42stop{"id":1}', False, False),
        ("node1.example.org", True, False),
        ("x" * 64, True, True),
        ("x" * 65, True, False),
    ],
)
def test_sessions(session, safe, simple):
    assert (is_safe_to_repeat("u", session, 7), is_simple_session(session)) == (safe, simple)


@pytest.mark.parametrize(
    ("envelope", "tags"),
    [
        (Envelope(response={}, plain=b'{"a":\n1}'), ""),
        (Envelope(response={}, plain=b"\xff"), PLAINTEXT_TAG),
        (Envelope(error={"message": "é"}), PLAINTEXT_TAG),
        (Envelope(request={"command": "rmb.topic"}, tags="fail-fast", plain=b"\0"), f"fail-fast,{PLAINTEXT_TAG}"),
        (Envelope(request={"command": "vm.upload"}, plain=b"\0"), ""),
    ],
)
def test_what_gets_the_plaintext_tag(envelope, tags):
    tag_plaintext(envelope)
    assert envelope.tags == tags


def test_a_uid_with_a_prefix_is_safe_whatever_its_random_part():
    """Only a bare hexadecimal uid is exempt, so one in 200 of the others got no reply in format 1."""
    random = bytes.fromhex("2" * 30 + "ab")
    assert not is_safe_to_repeat("rmb-prekey-" + random.hex(), None, 2)
    assert is_safe_to_repeat(safe_uid("rmb-prekey-", random), None, 2)

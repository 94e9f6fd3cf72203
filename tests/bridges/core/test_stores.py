"""What an untrusted author can make the target's server do."""

import pytest

from rmb_peer.bridges.core.stores import MARKER, ROLLUP, TTL, control_headers, object_info

BUCKET = {"allow_rollup_hdrs": True, "allow_msg_ttl": True}


@pytest.mark.parametrize(
    ("subject", "header", "config", "obeyed"),
    [
        ("$KV.b.k", (ROLLUP, b"sub"), BUCKET, b"sub"),
        ("$O.b.M.YQ==", (ROLLUP, b"sub"), BUCKET, b"sub"),
        ("$KV.b.k", (ROLLUP, b"all"), BUCKET, None),
        ("$O.b.C.x", (ROLLUP, b"sub"), BUCKET, None),
        ("$O.b.M.*", (ROLLUP, b"sub"), BUCKET, None),
        ("orders.a", (ROLLUP, b"sub"), BUCKET, None),
        ("$KV.b.k", (ROLLUP, b"sub"), {}, None),
        ("$KV.b.k", (ROLLUP, b"sub"), BUCKET | {"subject_transform": {"dest": "$KV.b.other"}}, None),
        ("$KV.b.k", (TTL, b"1h2m3.5s"), BUCKET, b"3723s"),
        ("$KV.b.k", (TTL, b"90"), BUCKET, b"90s"),
        ("$KV.b.k", (TTL, b"90"), {}, None),
        ("$KV.b.k", (TTL, b"never"), BUCKET, None),
        ("$KV.b.k", (TTL, b"-5s"), BUCKET, None),
        ("$KV.b.k", (TTL, b"5ms"), BUCKET, None),
        ("$KV.b.k", (MARKER, b"MaxAge"), {}, b"MaxAge"),
        ("$KV.b.k", (MARKER, b"Nats-Rollup: all"), BUCKET, None),
        ("$KV.b.k", (b"Nats-Expected-Last-Subject-Sequence", b"3"), BUCKET, None),
    ],
)
def test_control_headers(subject, header, config, obeyed):
    assert control_headers(subject, (header,), config) == (((header[0], obeyed),) if obeyed else ())


@pytest.mark.parametrize("payload", [b'{"nuid": ">"}', b'{"nuid": "a.b"}', b'{"nuid": ""}', b'{"nuid": 1}', b"[", b"1"])
def test_metadata_cannot_name_more_than_one_chunk_subject(payload):
    assert object_info(payload) is None

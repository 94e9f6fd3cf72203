"""`rhio` checks its configuration without connecting, and reports unusable settings in one line."""

import pytest

from rmb_peer.commands import rhio
from tests.support.bridge_programs import SEEDS
from tests.support.processes import run_here

RELAY = "relay: ws://relay.invalid\n"


@pytest.fixture
def run(tmp_path, monkeypatch):
    monkeypatch.setenv("PRIVATE_KEY", SEEDS[0])

    async def run(text, *flags):
        (tmp_path / "config.yaml").write_text(text)
        return await run_here(rhio.main, "-c", str(tmp_path / "config.yaml"), *flags)

    return run


async def test_a_file_of_rhios_operator_is_valid(run, tmp_path):
    text = f"{RELAY}s3: null\nrelay_bytes: 1GiB\ndata: {tmp_path}/d\npublish:\n  s3_buckets: []\n  nats_subjects: []\n"
    ended = await run(text, "--check-config")
    assert (ended.code, ended.err) == (0, "")
    assert f"data directory: {tmp_path}/d\n" in ended.out.decode()
    assert not (tmp_path / "d").exists()


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        ("publish:\n  nats_subjects:\n    - subject: a\n", "publish.nats_subjects[0].stream"),
        ("nats:\n  credentials:\n    file: missing.creds\n", "missing.creds"),
    ],
)
async def test_the_check_names_the_setting(run, text, cause):
    ended = await run(RELAY + text, "--check-config")
    assert (ended.code, cause in ended.err) == (2, True), ended.err


async def test_an_unknown_aws_profile_is_named(run, monkeypatch):
    monkeypatch.setenv("AWS_PROFILE", "typo")
    text = f"{RELAY}s3:\n  endpoint: http://s3.invalid\nreaders: [7]\npublish:\n  s3_buckets: [reports]\n"
    ended = await run(text, "--check-config")
    assert (ended.code, "typo" in ended.err) == (2, True), ended.err

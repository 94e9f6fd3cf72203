"""An empty `network`, `join` or `join-file` creates no open relay, and stops none that has run before."""

import pytest

from relay.start_failed import StartFailed
from tests.relay.network.test_relays import host, pair  # noqa: F401

pytestmark = pytest.mark.slow


@pytest.fixture
def empty_flags(tmp_path):
    flags = ["--join="]
    for name in ("network", "join", "join-file"):
        (config := tmp_path / f"{name}.toml").write_text(f'{name} = " "\n')
        flags.append(f"--config={config}")
    return flags


@pytest.mark.release
async def test_a_relay_that_has_joined_starts_in_its_network(pair, empty_flags):  # noqa: F811
    _, second = pair
    for flag in empty_flags:
        await second.stop()
        assert (await second.start(flag)).app.network is not None


async def test_a_relay_outside_any_network_starts_only_if_it_has_run_before(host, empty_flags):  # noqa: F811
    machine = await host("a")
    for flag in empty_flags:
        with pytest.raises(StartFailed, match="is empty"):
            await machine.start(flag)
    await machine.start("--tls=off")
    await machine.stop()
    assert (await machine.start("--join=")).app.network is None

"""A closed relay is as closed with an agreed registry as with its own."""

from functools import partial

import pytest

from relay.registry.replicated import registry
from relay.settings.config import RelayConfig
from rmb_peer.px.settings import read_settings
from tests.relay.registry import test_access as hosted
from tests.relay.registry.test_access import host as host
from tests.relay.registry.test_access import redis as redis
from tests.relay.registry.test_access import redis_url as redis_url
from tests.support.px_members import cluster_files
from tests.support.waiting import PATIENCE_S


@pytest.fixture(autouse=True)
def _agreed(monkeypatch):
    with cluster_files() as [config]:
        monkeypatch.setattr(hosted, "RelayConfig", partial(RelayConfig, registry=f"px:{config}"))
        monkeypatch.setattr(
            hosted, "RegistryStore", partial(registry.ReplicatedRegistry, socket=read_settings(config).socket)
        )
        monkeypatch.setattr(registry, "AGREE_S_MAX", PATIENCE_S)
        yield


@pytest.mark.ci_rows("test_record_and_mailbox_go_with_the_ticket")
@pytest.mark.slow
@pytest.mark.parametrize(
    "rule",
    [
        hosted.test_an_id_takes_a_ticket,
        hosted.test_record_and_mailbox_go_with_the_ticket,
        hosted.test_only_members_read,
    ],
)
async def test_admission(rule, host) -> None:
    """Tickets, ids, records and readers."""
    await rule(host)

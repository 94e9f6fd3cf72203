"""The pytest plugin that provides the `rmb_network` and `rmb_service` fixtures.

Other imports are deferred until a fixture is used, because every pytest run in the environment loads this file.
"""

from collections.abc import Iterator
from typing import TYPE_CHECKING

import pytest

if TYPE_CHECKING:
    from rmb_peer.testing.network import TestNetwork
    from rmb_peer.testing.services import ServiceRunner


@pytest.fixture(scope="session")
def rmb_network(tmp_path_factory: pytest.TempPathFactory) -> "Iterator[TestNetwork]":
    """Start a relay and two gateways on loopback. `.a` and `.b` each have a `redis_url` and a `twin`."""
    from rmb_peer.testing.network import TestNetwork

    with TestNetwork(tmp_path_factory.mktemp("rmb")) as network:
        yield network


@pytest.fixture
def rmb_service(rmb_network: "TestNetwork") -> "Iterator[ServiceRunner]":
    """Provide a runner that starts a service for one test: `rmb_service(service).call("add", [1, 2])`."""
    from rmb_peer.testing.services import ServiceRunner

    with ServiceRunner(rmb_network) as runner:
        yield runner

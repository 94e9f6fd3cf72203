"""With several processes, only the supervisor knows the disk of the embedded Redis."""

from relay.app import RelayApp
from relay.settings.flags import parse_arguments
from tests.support.services import emptied


async def test_a_worker_shows_the_disk_state_that_its_supervisor_tells(tmp_path, store_of_worker):
    relay = RelayApp(parse_arguments(["--listen", "127.0.0.1:0", "--data", str(tmp_path), "--redis", store_of_worker]))
    relay.metrics.disk_state = lambda: 2
    async with emptied(store_of_worker), relay:
        assert b"relay_store_disk_state 2" in relay.metrics.text()

"""A real relay with a certificate of an unknown CA, reached by a gateway, a bridge, commands and a direct client."""

import asyncio
import ssl
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from unittest.mock import AsyncMock

import pytest

from rmb_peer.bridges.configuration import toml_settings
from rmb_peer.bridges.transports.transport import open_carrier
from rmb_peer.commands import doctor, status, twin
from rmb_peer.gateway.app import Gateway
from rmb_peer.gateway.configuration.config import config_of
from rmb_peer.protocol.tls_pins import pin_of_certificate
from rmb_peer.queues import keys
from rmb_peer.runtime.concurrency.tasks import Stopped, until_stopped
from rmb_peer.sdk import DirectClient, RelayUnavailable
from tests.support.certificates import authority_pem, issue
from tests.support.gateways import new_identity
from tests.support.processes import run_here
from tests.support.relay_process import RelayProcess
from tests.support.services import valkey
from tests.support.waiting import PATIENCE_S, until

pytestmark = pytest.mark.slow

MISMATCH = "is not the pinned one"


@asynccontextmanager
async def running_gateway(**settings: object) -> AsyncIterator[Gateway]:
    gateway = Gateway(config_of([("test", settings)]), new_identity("sr25519"))
    running = asyncio.create_task(gateway.run())
    try:
        yield gateway
    finally:
        gateway.stop()
        await running


async def test_pins_from_end_to_end(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level("WARNING", "rmb")  # `doctor` changes this level; the fixture restores it
    certificate, key = issue(1).write(tmp_path)
    (ca_file := tmp_path / "ca.pem").write_bytes(authority_pem())
    relay = await RelayProcess.start(tmp_path / "relay", "--tls-cert", str(certificate), "--tls-key", str(key))
    try:
        url = f"wss://{relay.address}"
        right, wrong = (
            f"{relay.address}={pin_of_certificate(ssl.PEM_cert_to_DER_cert(issue(serial).certificate.decode()))}"
            for serial in (1, 2)
        )
        async with valkey(tmp_path / "store", port=0) as (store, redis), asyncio.timeout(4 * PATIENCE_S):
            async with running_gateway(relay=url, relay_pin=wrong, redis=store.url):
                while not await redis.exists(keys.STATUS_LIVE):
                    await asyncio.sleep(0.01)  # polls what another task writes
                shown = await run_here(status.main, "--redis", store.url)
                assert shown.code != 0 and MISMATCH in shown.out.decode()
            flags = ("--relay", url, "--redis", store.url, "--relay-pin", wrong)
            shown = await run_here(doctor.main, *flags, env={"RMB_MNEMONIC": "0x" + "11" * 32})
            assert shown.code != 0 and MISMATCH in shown.out.decode()

            async with running_gateway(relay=url, relay_pin=right, redis=store.url) as gateway:
                own = await until(lambda: gateway.twin)
                caller = new_identity()
                async with DirectClient(caller, [url], register=True, relay_pin=right) as client:
                    await client.call(own.id, "rmb.version")
                bridge = toml_settings.read({"relay": url, "relay-pin": [right], "data": str(tmp_path / "bridge")})
                carrying = open_carrier(bridge, caller, AsyncMock(), lambda twin: False)
                async with carrying as carrier, until_stopped() as tasks:
                    await carrier.connect(tasks)
                    await until(lambda: carrier.has_relay)
                    raise Stopped
                for trust in (("--relay-pin", right), ("--ca-file", str(ca_file))):
                    assert (await run_here(twin.main, "show", str(own.id), "--relay", url, *trust)).code == 0
            with pytest.raises(RelayUnavailable, match=MISMATCH):
                await DirectClient(new_identity(), [url], register=True, relay_pin=wrong).__aenter__()
    finally:
        await relay.stop()

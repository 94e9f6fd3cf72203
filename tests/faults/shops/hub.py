"""What the week adds with NATS: the shops' receipts are bridged into one stream, and remaphore runs a nightly job."""

import asyncio
import time

import nats

from examples.shops.run import SHOPS, SITES
from tests.support.waiting import PATIENCE_S

BRIDGE_PORT = 9010
_BRIDGE = f"""
[bridge]
http = "0.0.0.0:{BRIDGE_PORT}"
[bridge.nats]
server = "nats://127.0.0.1:4222"
"""
_SHOP = """
[[bridge.publish.subjects]]
subject = "receipts.{shop}"
stream = "RECEIPTS"
readers = ["office"]
[[forward]]
listen = 4223
site = "office"
command = "nats"
"""
_SUBSCRIPTION = """
[[bridge.subscribe.subjects]]
twin = "{shop}"
subject = "receipts.{shop}"
stream = "RECEIPTS"
headers = "short"
"""
_OFFICE = """
[[serve]]
command = "nats"
tcp = "127.0.0.1:4222"
allow = ["@shops"]
""" + "".join(_SUBSCRIPTION.format(shop=shop) for shop in SHOPS)
_REMAPHORE = """server: nats://127.0.0.1:{port}
credentials: /path/to/credentials/file
subject: remaphore
default_identity: {key}
destination: {site}
allow_skew: 60s
[ Identities ]
{identity}
[ Peers ]
{peers}
"""
_JOB = """remaphore wait -c remaphore.conf --name report -u closed --retention 12h --count 3 --of 3 &&
remaphore lock report -c remaphore.conf -- date +%s.%N >> reports
"""


class Hub:
    def __init__(self, world):
        """Write the settings. The sites must not have joined yet."""
        self._world = world
        keys = {site: world.run(site, f"remaphore keys new -D {site} -v ping").splitlines()[1::2] for site in SITES}
        peers = "\n".join(keys[shop][1] for shop in SHOPS)
        for site, (identity, _) in keys.items():
            with (world.folder / site / "site.toml").open("a") as file:
                file.write(_BRIDGE + (_SHOP.format(shop=site) if site in SHOPS else _OFFICE))
            values = {"port": 4223 if site in SHOPS else 4222, "key": identity.split()[0], "identity": identity}
            config = world.folder / site / "remaphore.conf"
            config.touch(0o600)
            config.write_text(_REMAPHORE.format(site=site, peers=peers, **values))
        (world.folder / "office/nightly.sh").write_text(_JOB)
        (world.folder / "office/reports").touch()

    def start(self, site):
        self._world.start(site, "nats", "nats-server -a 127.0.0.1 -js -sd nats", "Server is ready")
        self.use(site, lambda stream: stream.add_stream(name="RECEIPTS", subjects=["receipts.*"]))
        self._world.start(site, "bridge", "rmb-peer bridge --config rmb-gateway/gateway.toml", "bridge runs")

    def use(self, site, action, timeout_s=PATIENCE_S):
        """Return the result of an async function of the site's JetStream. Any failure is an `OSError`."""

        async def fail(error):
            raise OSError(repr(error))

        async def connected():
            options = {"allow_reconnect": False, "connect_timeout": timeout_s, "error_cb": fail}
            async with await nats.connect("nats://127.0.0.1:4222", **options) as client:
                return await action(client.jetstream(timeout=timeout_s))

        try:
            with self._world.at(site):
                return asyncio.run(connected())
        except nats.errors.Error as error:
            raise OSError(repr(error)) from None

    def publish(self, shop, number):
        self.use(shop, lambda stream: stream.publish(f"receipts.{shop}", b"%d" % number), timeout_s=10)

    def receipts(self):
        """Return each shop's numbers in the hub's stream."""

        async def read(stream):
            found = {shop: [] for shop in SHOPS}
            count = (await stream.stream_info("RECEIPTS")).state.messages
            reader = await stream.subscribe("receipts.*", ordered_consumer=True)
            for _ in range(count):
                message = await reader.next_msg(PATIENCE_S)
                found[message.subject.removeprefix("receipts.")].append(int(message.data))
            return found

        return self.use("office", read)

    def start_job(self):
        with (self._world.folder / "office/nightly.log").open("a") as log:
            return self._world.spawn("office", "sh nightly.sh", stdout=log, stderr=log)

    def signal_closing(self, shop):
        """Signal the job through the tunnel, and return when that began."""
        began = time.time()
        self._world.run(shop, f"remaphore -c remaphore.conf -s --durable -u closed -t {PATIENCE_S:.0f}s")
        return began

    def reports(self):
        return [float(line) for line in (self._world.folder / "office/reports").read_text().split()]

"""The days of the week. Outages last a given time; every other step waits for a condition."""

import errno
import json
import signal
import sys
import time
from contextlib import contextmanager
from random import Random

from examples.shops.run import SHOPS, SITES
from rmb_peer.monitoring.failure_run import SPAN_S_MIN
from tests.benchmarks.wan.profiles import PROFILES
from tests.faults.shops import checker
from tests.faults.shops.hub import BRIDGE_PORT, Hub
from tests.faults.shops.pager import WAKE_S, Pager, scaled_rules, target
from tests.faults.shops.traffic import Traffic
from tests.faults.shops.world import CLOSING, MOBILE, RELAYS, SMALL_DISK, children_of, in_parallel
from tests.support.waiting import PATIENCE_S

_SAVING = "    model.objects.get_or_create("
_BUG = '    share = model is Order and 1 / content["count"]\n'
_COUNTING = "stock.get(article)"
_NOTICE_S = 30
"""How long before its start a price is scheduled."""


class Week:
    def __init__(self, world, seed, speedup):
        self.world = world
        self.random = Random(seed)
        self.rules = scaled_rules(speedup)
        self.closing_labels = {"may_be_off": "true"}
        self.history = checker.History(SHOPS, WAKE_S // speedup)
        self.hub = Hub(world)
        self.pager = Pager(world)
        self.traffic = Traffic(world, self.hub, self.history, seed)
        self._handlers = (world.folder / "office/sales/service.py").read_text()

    def live(self, mishaps):
        self._set_up()
        with self.traffic.flowing():
            for day, mishap in enumerate(mishaps, 1):
                _log(f"day {day}")
                self._day(mishap, has_bug=day == len(mishaps))
        self.settle()
        self._observe()

    def _set_up(self):
        world = self.world
        world.start_relay()
        in_parallel(world.join, SITES)
        in_parallel(lambda site: world.start_site(site, status_host="0.0.0.0"), SITES)
        in_parallel(self.hub.start, SITES)
        world.sql("ALTER TABLE sales_order ADD CHECK (pg_sleep(0.4) IS NOT NULL)")  # so that events meet handlers
        self._await_responses(SHOPS)
        self.history.calls.clear()
        relays = [target(f"127.0.0.1:{port}", "relays", replica_group="relays") for port in RELAYS.values()]
        reachable = (("office", "127.0.0.1", {}), (CLOSING, world.address(CLOSING), self.closing_labels))
        others = [
            target(f"{host}:{port}", site, **labels)
            for site, host, labels in reachable
            for port in (world.web_port(site) + 6, BRIDGE_PORT)
        ]
        self.pager.start(self.rules, relays, others)
        self._expect("Prometheus reaches its targets", lambda: self.pager.query("sum(up) >= 7"))

    def _day(self, mishap, has_bug):
        self._change_mobile_link()
        self._deploy_office(has_bug)
        in_parallel(self._deploy_shop, SHOPS)
        self._set_price()
        self._await_prices()
        getattr(self, "_" + mishap.replace("-", "_"))()
        job = self.hub.start_job()  # early, so that it has the time to end on yesterday's signals
        self._await_prices()
        self._change_mobile_link()
        self.history.closings.append(max(in_parallel(self.hub.signal_closing, SHOPS)))
        with self._event("night", CLOSING):
            with self._lasting(2):
                self.world.shut_down(CLOSING)
                self._set_price()
                self._expect("the nightly job succeeds", lambda: job.poll() == 0)
                if has_bug:
                    self._meet_bug()
            self.world.boot(CLOSING)
        self._await_prices()

    def _change_mobile_link(self):
        others = [name for name in ("mobile", "thin", "satellite") if name != self.world.profiles[MOBILE].name]
        self.world.profiles[MOBILE] = PROFILES[self.random.choice(others)]
        _log(f"the link of {MOBILE} is now {self.world.profiles[MOBILE].name}")
        with self._event("address", MOBILE):
            self.world.connect(MOBILE)
            self.world.change_address(MOBILE)

    def _deploy_office(self, has_bug):
        assert _SAVING in self._handlers
        code = self._handlers.replace(_SAVING, _BUG + _SAVING) if has_bug else self._handlers
        (self.world.folder / "office/sales/service.py").write_text(code)
        gunicorn = self.world.running["office", "web"]
        old = children_of(gunicorn.pid)
        _log("deployment at office")
        gunicorn.send_signal(signal.SIGHUP)
        self._expect("gunicorn replaces its workers", lambda: not old & children_of(gunicorn.pid))

    def _deploy_shop(self, shop):
        with self._event("deployment", shop):
            self._restart_web(shop)

    def _restart_web(self, shop):
        self.world.stop(shop, "web")
        self.world.start_again(shop, "web")

    def _database(self):
        self._set_price()
        self._await_handler()
        retries = self._retries()
        with self._event("database", "office"):
            self.world.stop("database", "postgres")
            with self._lasting(1.25):
                self._expect("a handler is retried", lambda: self._retries() > retries)
            self.world.start_again("database", "postgres")

    def _retries(self):
        return sum(attempt > 1 for _, _, attempt in self.traffic.runs())

    def _disk(self):
        """Another program fills the disk, and later deletes its file."""
        export = self.world.disk / "export"
        with self._event("disk", SMALL_DISK):
            with self._lasting(0.5):
                self._expect("the disk is reported full", lambda: _fill(export) and self._disk_has_alert())
                self._set_price()
            export.unlink()

    def _office_power(self):
        self._set_price()
        self._await_handler()
        with self._event("power", "office"):
            with self._lasting(0.25):
                self.world.cut_power("office")
            self.world.boot("office")

    def _shop_power(self):
        shop = self.random.choice(SHOPS)
        with self._event("power", shop):
            with self._lasting(1.25):
                self.world.cut_power(shop)
                self._set_price()
            self.world.boot(shop)

    def _line(self):
        shop = self.random.choice(SHOPS)
        cents = self._schedule_price(shop)
        with self._event("line", shop):
            with self._lasting(1.25):
                self.world.disconnect(shop)
                self._set_price()
                _wait(lambda: (self.traffic.prices(shop) or {}).get("tea") == cents, _NOTICE_S + checker.LATE_S)
            self.world.connect(shop)

    def _stock(self):
        """A shop deploys a server that fails every stock call, and takes it back after the alert."""
        shop = self.random.choice((MOBILE, SMALL_DISK))  # Prometheus can learn of these only through a relay
        file = self.world.folder / shop / "shop.mjs"
        code = file.read_text()
        assert _COUNTING in code
        firing = f'ALERTS{{level="wake", alertstate="firing", code="calls_failing", site="{shop}"}}'
        with self._event("stock", shop):
            file.write_text(code.replace(_COUNTING, "stock.count(article)"))
            with self._event("deployment", shop, has_stock=False):
                self._restart_web(shop)
            _wait(lambda: self.pager.query(firing), SPAN_S_MIN + self.history.wake_s + PATIENCE_S)
            file.write_text(code)
            self._deploy_shop(shop)
            self._expect("the alert for the calls ends", lambda: not self.pager.query(firing))

    def _upgrade(self):
        before = self.world.run("relay", "rmb-relay --version")
        assert "0.11.0" in before, before
        with self._event("upgrade", "relay"):
            self.world.stop("relay", "relay")
            self._set_price()
            self.world.is_upgraded = True
            self.world.start_again("relay", "relay")
        self._expect("both relays export the sites", lambda: self.pager.query('sum(up{job="rmb-sites"}) == 2'))

    def _meet_bug(self):
        """One order fails in today's handler. That wakes the operator once, for the office."""
        self._bug = checker.Event("bug", "office", time.time())
        self.history.events.append(self._bug)
        self.history.bug_key = f"order-{MOBILE}-bug"
        _log("an order meets the bug")
        self.traffic.order(MOBILE, "bug", count=0)
        firing = 'ALERTS{level="wake", alertstate="firing", code="handler_failed"}'
        _wait(lambda: self.pager.query(firing), self.history.wake_s + PATIENCE_S)

    def settle(self):
        """Repair the bug, which is the operator's only action, and wait until all work is done."""
        self._deploy_office(has_bug=False)
        self._await_deliveries(but={self.history.bug_key})  # first, because the retry would also repair other failures
        self._track(still_open=1)
        self.world.run("office", "rmb-peer dead retry --all")
        self._await_deliveries(but=set())
        self._track(still_open=0)
        self._expect("all alerts end", lambda: not self.pager.query('ALERTS{level="wake"}'))
        self._bug.end = self._bug.recovered = time.time()
        commands = [(relay, "rmb-relay status --check") for relay in RELAYS]
        commands += [(site, "rmb-peer status --check") for site in SITES]
        commands += [(site, "rmb-peer bridge status --config rmb-gateway/gateway.toml") for site in SITES]
        in_parallel(lambda pair: self._expect(f"{pair[0]} is healthy", lambda: self.world.run(*pair)), commands)

    def _track(self, still_open):
        def rows(state):
            outputs = (self.world.run(shop, f"rmb-peer where --state {state} --json") for shop in SHOPS)
            return [(row["key"], row["state"]) for text in outputs for row in map(json.loads, text.splitlines())]

        _wait(lambda: len(rows("open")) == still_open)  # the last reports are on their way
        self.history.tracked.append(rows("all"))

    def _await_deliveries(self, but):
        def is_bridged():
            self.history.hub = self.hub.receipts()
            return not any(checker.bridge(self.history))

        self._expect("all orders arrive", lambda: self.history.accepted.keys() - self.traffic.rows().keys() <= but)
        _wait(is_bridged)

    def _observe(self):
        history = self.history
        history.rows, history.runs = self.traffic.rows(), self.traffic.runs()
        history.hub, history.reports = self.hub.receipts(), self.hub.reports()
        history.pages = self.pager.pages()
        history.price_starts = {shop: self.traffic.price_starts(shop) for shop in SHOPS}
        self._compare_prices()
        for machine, name in self.world.running:
            if name != "web" and "Traceback" in (self.world.folder / machine / f"{name}.log").read_text():
                history.repairs.append(f"{name} at {machine} has logged a traceback")
        self.world.note_ended()
        history.repairs += self.world.ended

    @contextmanager
    def _event(self, kind, site, has_stock=True):
        event = checker.Event(kind, site, time.time())
        self.history.events.append(event)
        _log(f"{kind} at {site}")
        yield
        event.end = time.time()
        if kind == "disk":
            self._expect("the disk has room again", lambda: not self._disk_has_alert())
        if has_stock:
            self._await_responses([site] if site in SHOPS else SHOPS)
        else:
            self._expect(f"the tunnel of {site} responds", lambda: self.traffic.tunnel(site))
        event.recovered = time.time()
        _log(f"  {site} responds {event.recovered - event.end:.1f} s after {event.end - event.start:.1f} s of {kind}")

    @contextmanager
    def _lasting(self, factor):
        """Make the block last at least this many times as long as a problem needs to wake the operator."""
        end = time.monotonic() + factor * self.history.wake_s
        yield
        time.sleep(max(0, end - time.monotonic()))

    def _disk_has_alert(self):
        return self.pager.query(f'ALERTS{{level="wake", site="{SMALL_DISK}"}}')

    def _set_price(self):
        article, cents = self.random.choice(("tea", "coffee", "cocoa")), self.random.randrange(100, 10_000)
        self.world.http("office", f"/prices/{article}/{cents}", b"")

    def _schedule_price(self, shop):
        """Schedule a price for tea, and return it once the gateway of this shop has it."""
        due, cents = int(time.time()) + _NOTICE_S, self.random.randrange(10_000, 20_000)
        price = self.world.http("office", f"/prices/tea/{cents}/at/{time.strftime('%T', time.gmtime(due))}", b"")
        self.history.scheduled[price["id"]] = due
        self.world.run("office", f"rmb-peer send {shop} stock 1 --wait delivered")  # it travels behind the price
        return cents

    def _await_prices(self):
        last = self.traffic.prices("office")
        _wait(lambda: all(self.traffic.prices(shop) == last for shop in SHOPS))
        self._compare_prices()

    def _compare_prices(self):
        last = self.traffic.prices("office")
        self.history.prices += [(shop, self.traffic.prices(shop), last) for shop in SHOPS]

    def _await_handler(self):
        count = len(self.traffic.runs())
        self._expect("a handler starts", lambda: len(self.traffic.runs()) > count)

    def _await_responses(self, shops):
        def await_shop(shop):
            self._expect(f"{shop} responds", lambda: self.traffic.stock(shop) and self.traffic.tunnel(shop))

        in_parallel(await_shop, shops)

    def _expect(self, what, condition):
        if failure := _wait(condition):
            self.history.repairs.append(f"expected that {what}: {failure}")
            _log(self.history.repairs[-1])


def _wait(condition, timeout_s=PATIENCE_S):
    """Poll until a condition holds. Return why it did not, or `None`."""
    start, failure = time.monotonic(), f"it did not happen within {timeout_s:g} s"
    while (waited_s := time.monotonic() - start) < timeout_s:
        try:
            if condition():
                return None
        except OSError as error:
            failure = str(error)
        time.sleep(min(0.2 + waited_s / 10, 2))
    return failure


def _fill(path):
    try:
        with path.open("ab", buffering=0) as file:
            while True:
                file.write(bytes(2**20))
    except OSError as error:
        return error.errno == errno.ENOSPC


def _log(text):
    sys.stderr.write(f"{time.time():.1f} {text}\n")

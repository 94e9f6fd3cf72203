"""A week with real damage for each check, to show that the observations reach the checker."""

from tests.faults.shops.week import Week
from tests.faults.shops.world import CLOSING, SMALL_DISK


class SabotagedWeek(Week):
    def __init__(self, *arguments):
        super().__init__(*arguments)
        self.closing_labels = {}  # quiet
        self.rules = self.rules.replace('"topic_without_partner"', '"topic_without_partner|handler_failed"')  # woken

    def settle(self):
        super().settle()
        world = self.world
        world.sql("DELETE FROM sales_order WHERE id LIKE '%-2'")  # orders
        # The gateway deduplicates for each sender, so another shop can make the handler see a key again.
        world.run(SMALL_DISK, f"rmb-peer send office order.new 1 --key order-{CLOSING}-1 --wait finished")  # handlers
        world.run(SMALL_DISK, "rmb-peer send office order.typo 1 --key typo")
        self.history.tracked.pop()
        self._track(still_open=1)  # tracking
        world.sql("INSERT INTO sales_price (article, cents, starts) VALUES ('tea', 1, now())")  # prices
        self.hub.use("office", lambda stream: stream.delete_msg("RECEIPTS", 2))  # bridge
        job = world.folder / "office/nightly.sh"
        job.write_text(job.read_text().replace("--name report", ""))
        self.hub.start_job().wait()  # nightly: without its name, it takes used signals
        world.running[CLOSING, "web"].kill()  # unattended
        world.running[CLOSING, "web"].wait()
        self.traffic.tunnel(CLOSING)  # calls

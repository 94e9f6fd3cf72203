package rmbpeer;

import java.util.ArrayList;
import java.util.Collection;
import java.util.List;
import java.util.concurrent.TimeUnit;
import redis.clients.jedis.exceptions.JedisException;

/** Renews a worker's lease, passes on cancellations and reports late handlers. One thread. */
final class Watch {
  private static final List<Object> NO_HANDLER = List.of("", "", 0);
  private static final long CLOCK_LEAD_MS = 1500; // the step rounds up by one to two seconds
  private static final long CLOCK_ERROR_MS = 2000;

  final long tickMs;
  private final Link link;
  private final Script script;
  private final long seconds;
  private volatile long gatewayAheadMs;
  private long clockDueNanos = System.nanoTime();
  private boolean isFailing;

  Watch(Link link, Script script, long seconds) {
    this.link = link;
    this.script = script;
    this.seconds = seconds;
    tickMs = Math.min(1000, seconds * 1000 / 3);
  }

  long gatewayAheadMs() {
    return gatewayAheadMs;
  }

  void begin(List<String> leases) {
    script.step(link, leases.subList(0, 1), "renew", seconds);
    compareClocks(leases);
  }

  /** A slot's own steps also renew, so this leaves out idle slots and short jobs. */
  void tick(Collection<Slot> slots) {
    var leases = new ArrayList<String>();
    var jobs = new ArrayList<Job>();
    for (Slot slot : slots) {
      Job job = slot.job();
      long limitMs = job == null ? Math.min(3000, seconds * 1000 / 6) : tickMs;
      if (!slot.ended.isDone() && slot.msSinceStep() >= limitMs) {
        leases.add(slot.lease);
        jobs.add(job);
      }
    }
    try {
      if (!leases.isEmpty()) {
        watch(leases, jobs);
        compareClocks(leases);
      }
      isFailing = false;
    } catch (JedisException | RmbException error) {
      if (!isFailing) {
        Log.WORKER.warn("cannot renew the lease, trying again: " + error.getMessage());
      }
      isFailing = true;
    }
  }

  private void watch(List<String> leases, List<Job> jobs) {
    var words = new ArrayList<Object>(List.of("watch", seconds));
    jobs.forEach(job -> words.addAll(job == null ? NO_HANDLER : job.watched()));
    var cancelled = (List<?>) script.step(link, leases, words.toArray());
    for (int index = 0; index < jobs.size(); index++) {
      if (jobs.get(index) != null && cancelled.get(index).equals(1L)) {
        jobs.get(index).fire();
      }
    }
  }

  /** Deadlines are by the gateway's clock. Unlike {@code renew}, this step notices an upgrade. */
  private void compareClocks(List<String> leases) {
    if (System.nanoTime() - clockDueNanos < 0) {
      return;
    }
    long beforeMs = System.currentTimeMillis();
    long gatewayS = (Long) script.step(link, leases.subList(0, 1), "clock");
    long afterMs = System.currentTimeMillis();
    long aheadMs = 1000 * gatewayS - CLOCK_LEAD_MS - afterMs;
    boolean differs = gatewayS > 0 && Math.abs(aheadMs) > CLOCK_ERROR_MS + afterMs - beforeMs;
    gatewayAheadMs = differs ? aheadMs : 0;
    clockDueNanos = System.nanoTime() + TimeUnit.MINUTES.toNanos(1);
  }
}

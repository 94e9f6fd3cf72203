package rmbpeer;

import java.time.Duration;
import java.util.List;
import java.util.Objects;
import java.util.concurrent.atomic.AtomicBoolean;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;
import redis.clients.jedis.Protocol.Command;
import redis.clients.jedis.exceptions.JedisException;

/** Takes, runs and finishes one request after another, in one lease list. */
final class Slot {
  private static final Logger LOG = LoggerFactory.getLogger(RmbWorker.class);
  private static final byte[] NONE = {};
  private static final int PAUSE_MS = 1000;
  private static final Duration STOP_WAIT = Duration.ofSeconds(20);

  final String lease;
  private final String command;
  private final long seconds;
  private final Link link;
  private final Script script;
  private final AtomicBoolean wasIdle = new AtomicBoolean();
  private volatile boolean isStopping;

  Slot(String name, String command, long seconds, Link link, Script script) {
    this.lease = "rmb:lease:" + name + ":" + command;
    this.command = command;
    this.seconds = seconds;
    this.link = link;
    this.script = script;
  }

  void run(Handler handler) {
    try (link) {
      byte[] request = take();
      while (request.length > 0 || !isStopping) {
        wasIdle.set(request.length == 0);
        if (request.length == 0) {
          awaitRequest();
          request = take();
        } else {
          request = finishAndTake(request, Response.of(handler, request));
        }
      }
    }
  }

  void stop() {
    isStopping = true;
  }

  /** False if the slot is idle and has looked for work since the last call: that also renews. */
  boolean needsRenewal() {
    return !wasIdle.getAndSet(false);
  }

  private void awaitRequest() {
    try {
      link.once(Command.BRPOPLPUSH, "msgbus." + command, lease, Math.min(2, seconds / 3.0));
    } catch (JedisException error) { // the next step reports a lasting failure
      Threads.pause(PAUSE_MS);
    }
  }

  private byte[] take() {
    for (int failures = 0; !isStopping; failures++) {
      try {
        return (byte[]) ((List<?>) step("work", seconds, 1)).get(0);
      } catch (JedisException | RmbException error) {
        pauseAfter(error, failures);
      }
    }
    return NONE;
  }

  private byte[] finishAndTake(byte[] request, Response response) {
    long runningAt = System.nanoTime();
    for (int failures = 0; ; failures++) {
      try {
        return Objects.requireNonNullElseGet(finish(request, response), this::take);
      } catch (JedisException | RmbException error) {
        if (!isStopping) {
          runningAt = System.nanoTime();
        } else if (System.nanoTime() - runningAt > STOP_WAIT.toNanos()) {
          throw error;
        }
        pauseAfter(error, failures);
      }
    }
  }

  /** Returns the next request or NONE; null if the step did not look for one. */
  private byte[] finish(byte[] request, Response response) {
    String entry = response.entry();
    if (response.retry() == null) {
      Object slots = step("work", seconds, isStopping ? 0 : 1, Script.digest(request), entry);
      if (((List<?>) slots).get(0) instanceof byte[] next) {
        return next;
      }
      step("finish", request, entry); // the lease has expired, or this is a repeat
    } else if (response.retry().delay == null) {
      step("retry", request, entry);
    } else {
      Duration delay = response.retry().delay;
      step("retry", request, entry, Math.max(0, delay.getSeconds() + delay.getNano() / 1e9));
    }
    return null;
  }

  private Object step(Object... arguments) {
    return script.step(link, List.of(lease), arguments);
  }

  private void pauseAfter(RuntimeException error, int failures) {
    if (failures % 60 == 0) {
      LOG.warn("cannot serve {}, trying again every second: {}", command, error.getMessage());
    }
    Threads.pause(PAUSE_MS);
  }
}

package rmbpeer;

import java.time.Duration;
import java.util.List;
import java.util.Objects;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import redis.clients.jedis.Protocol.Command;
import redis.clients.jedis.exceptions.JedisException;

/** Takes, runs and finishes one request after another, in one lease list. */
final class Slot {
  private static final int TAKE = 1;
  private static final int TAKE_UNSTARTED = 2;
  private static final byte[] NONE = {};
  private static final int PAUSE_MS = 1000;
  private static final Duration STOP_WAIT = Duration.ofSeconds(20);
  private static final Duration SLOW_STOP = Duration.ofSeconds(5);
  private static final Duration TIMED_OUT_GRACE = Duration.ofSeconds(25);

  final String lease;
  /** Completes when the slot has stopped, or has abandoned its handler. */
  final CompletableFuture<Void> ended = new CompletableFuture<>();

  private final String command;
  private final WorkerOptions options;
  private final long seconds;
  private final Link link;
  private final Script script;
  private volatile long steppedAtNanos = System.nanoTime();
  private volatile Job running;
  private volatile boolean isStopping;

  Slot(String name, String command, WorkerOptions options, Link link, Script script) {
    this.lease = "rmb:lease:" + name + ":" + command;
    this.command = command;
    this.options = options;
    this.seconds = options.leaseSeconds;
    this.link = link;
    this.script = script;
  }

  void run(Handler handler, Watch watch) {
    try (link) {
      byte[] request = take();
      while (!isStopping) {
        if (request.length == 0) {
          awaitRequest();
          request = take();
        } else {
          request = serve(handler, new Job(request, watch.gatewayAheadMs()));
        }
      }
      giveBack();
    } catch (RuntimeException | Error error) {
      ended.completeExceptionally(error);
    }
    ended.complete(null);
  }

  synchronized void stop() {
    Job job = running;
    if (!isStopping && job != null) {
      job.unlessReturned(SLOW_STOP, () -> explainStop(job));
      if (options.stopGrace == null) {
        job.whenTimedOutFor(TIMED_OUT_GRACE, () -> abandon(job));
      } else {
        job.whenLateFor(options.stopGrace, () -> abandon(job));
      }
    }
    isStopping = true;
  }

  /** The job whose handler runs, or null. */
  Job job() {
    return running;
  }

  long msSinceStep() {
    return TimeUnit.NANOSECONDS.toMillis(System.nanoTime() - steppedAtNanos);
  }

  /** Returns the next request, or NONE. */
  private byte[] serve(Handler handler, Job job) {
    if (!begin(job)) {
      job.end();
      return NONE;
    }
    if (options.timeout != null) {
      job.unlessReturned(options.timeout, () -> timeOut(job));
    }
    Response response = Response.of(handler, job, options);
    running = null;
    byte[] next = job.end() ? respond(job.entry, response, true) : null;
    return Objects.requireNonNullElseGet(next, this::take);
  }

  private synchronized boolean begin(Job job) {
    running = isStopping ? null : job;
    return !isStopping;
  }

  private void timeOut(Job job) {
    if (options.retryTimeouts || overrule(job) != null) {
      job.interrupt();
    }
  }

  private void explainStop(Job job) {
    if (!ended.isDone()) {
      Log.WORKER.warn("the stop waits for the handler of " + describe(job));
    }
  }

  private void abandon(Job job) {
    var responded = overrule(job);
    if (responded != null) {
      responded.thenRunAsync(() -> {
        Log.WORKER.warn("abandoned the handler of " + describe(job) + ", which ignores its signal");
        link.close();
        ended.complete(null);
      }, Threads::start);
    }
  }

  /** The handler occupies the slot's thread, so another one uses the slot's connection. */
  private CompletableFuture<Void> overrule(Job job) {
    return job.overrule(() -> {
      try {
        Log.WORKER.warn("the handler of " + describe(job) + " took too long");
        respond(job.entry, Response.tooLate(job), false);
      } catch (RuntimeException error) {
        ended.completeExceptionally(error);
        throw error;
      }
    });
  }

  private String describe(Job job) {
    return command + " for request " + job.message.opt("ref");
  }

  /** Another worker gets a request that arrived during the stop. */
  private void giveBack() {
    try {
      link.run(Command.LMOVE, lease, "msgbus." + command, "LEFT", "RIGHT");
    } catch (JedisException error) {
      Log.WORKER.debug("the slot's list is left to the end of the lease: " + error.getMessage());
    }
  }

  private void awaitRequest() {
    try {
      link.once(Command.BRPOPLPUSH, "msgbus." + command, lease, Math.min(2, seconds / 3.0));
    } catch (JedisException error) { // the next step reports a lasting failure
      Threads.pause(PAUSE_MS);
    }
  }

  private byte[] take() {
    // If replicas confirm each response, no failover puts a started request into a free slot.
    int mode = link.replicas > 0 ? TAKE_UNSTARTED : TAKE;
    for (int failures = 0; !isStopping; failures++) {
      try {
        return (byte[]) ((List<?>) step("work", seconds, mode)).get(0);
      } catch (JedisException | RmbException error) {
        pauseAfter(error, failures);
      }
    }
    return NONE;
  }

  /** Repeats {@link #finish} until Redis confirms it. */
  private byte[] respond(byte[] request, Response response, boolean takes) {
    long runningAt = System.nanoTime();
    for (int failures = 0; ; failures++) {
      try {
        return finish(request, response, takes && !isStopping);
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
  private byte[] finish(byte[] request, Response response, boolean takes) {
    String entry = response.entry();
    if (response.retry() == null) {
      Object slots = step("work", seconds, takes ? 1 : 0, Script.digest(request), entry);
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
    long startedAtNanos = System.nanoTime();
    Object result = script.step(link, List.of(lease), arguments);
    if (arguments[0].equals("work")) { // only that step renews
      steppedAtNanos = startedAtNanos;
    }
    return result;
  }

  private void pauseAfter(RuntimeException error, int failures) {
    if (failures % 60 == 0) {
      Log.WORKER.warn(
          "cannot serve " + command + ", trying again every second: " + error.getMessage());
    }
    Threads.pause(PAUSE_MS);
  }
}

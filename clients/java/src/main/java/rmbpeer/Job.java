package rmbpeer;

import java.nio.file.Path;
import java.time.Duration;
import java.time.Instant;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import org.json.JSONException;
import org.json.JSONObject;

/** One run of a handler, in the thread that creates this. Decides who responds. No I/O. */
final class Job {
  final byte[] entry;
  final JSONObject message;
  private final Instant deadline;
  private final Thread thread = Thread.currentThread();
  private final CompletableFuture<Void> returned = new CompletableFuture<>();
  private final CompletableFuture<Long> firedAtNanos = new CompletableFuture<>();
  private final CompletableFuture<Void> signal = new CompletableFuture<>();
  private final CompletableFuture<Void> timedOut = new CompletableFuture<>();
  private CompletableFuture<Void> overruling;

  /** {@code aheadMs} is how far the gateway's clock is ahead of this machine's. */
  Job(byte[] entry, long aheadMs) {
    this.entry = entry;
    message = parse(entry);
    long seconds = message.optLong("exp");
    double endS = message.optDouble("received", message.optDouble("now", 0)) + seconds;
    long endMs = (long) (1000 * (endS + 1)) - aheadMs; // the gateway has rounded `now` down
    if (endMs <= System.currentTimeMillis()) { // a retried dead letter
      endMs = System.currentTimeMillis() + 1000 * (seconds + 1);
    }
    deadline = seconds > 0 ? Instant.ofEpochMilli(endMs) : null;
    if (deadline != null && !message.optBoolean("one_way")) { // `keep` limits only the wait
      unlessReturned(Duration.between(Instant.now(), deadline), this::fire);
    }
  }

  Request request() {
    JSONObject file = message.optJSONObject("file");
    return new Request(
        Payload.from(message),
        message.optString("src_name", message.getString("src")),
        message.getString("ref"),
        message.optInt("attempt", 1),
        message.optString("key", null),
        deadline,
        message.optString("traceparent", null),
        signal,
        message.getString("src"),
        file == null ? null : Path.of(file.getString("path")));
  }

  /** This job's arguments of the step {@code watch}. */
  List<Object> watched() {
    long now = System.nanoTime();
    long lateS = TimeUnit.NANOSECONDS.toSeconds(now - firedAtNanos.getNow(now));
    return List.of(message.optString("src"), message.optString("ref"), lateS);
  }

  void fire() {
    if (firedAtNanos.complete(System.nanoTime())) {
      Threads.start(() -> signal.complete(null)); // the handler's callbacks may block
    }
  }

  /** Interrupts the handler at its timeout. By then, it sees its signal. */
  void interrupt() {
    timedOut.complete(null);
    fire();
    signal.whenComplete((nothing, error) -> interruptUnlessReturned());
  }

  boolean hasTimedOut() {
    return timedOut.isDone();
  }

  void unlessReturned(Duration delay, Runnable action) {
    Threads.unlessDone(returned, TimeUnit.MILLISECONDS.convert(delay), action);
  }

  /** Like {@link #unlessReturned}, but the delay begins no sooner than the signal. */
  void whenLateFor(Duration delay, Runnable action) {
    firedAtNanos.thenRun(() -> unlessReturned(delay, action));
  }

  /** Like {@link #unlessReturned}, but the delay begins no sooner than the timeout. */
  void whenTimedOutFor(Duration delay, Runnable action) {
    timedOut.thenRun(() -> unlessReturned(delay, action));
  }

  /** Responds in place of the handler, at most once. Returns null if it is too late for that. */
  synchronized CompletableFuture<Void> overrule(Runnable respond) {
    if (returned.isDone()) {
      return null;
    }
    if (overruling == null) {
      overruling = CompletableFuture.runAsync(respond, Threads::start);
    }
    return overruling;
  }

  /** Ends the run. Returns whether its result counts; if not, waits for the other response. */
  boolean end() {
    synchronized (this) {
      returned.complete(null);
    }
    Thread.interrupted(); // a flag that is left would fail the next request
    if (overruling != null) {
      overruling.join();
    }
    return overruling == null;
  }

  private synchronized void interruptUnlessReturned() {
    if (!returned.isDone()) {
      thread.interrupt();
    }
  }

  private static JSONObject parse(byte[] entry) {
    try {
      return Json.envelope(entry);
    } catch (JSONException error) {
      return new JSONObject(); // fails like any request that lacks a field
    }
  }
}

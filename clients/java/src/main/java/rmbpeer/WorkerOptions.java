package rmbpeer;

import java.time.Duration;
import java.util.ArrayList;
import java.util.Objects;
import java.util.function.Consumer;
import java.util.function.Predicate;

/** Immutable options of a worker: {@code WorkerOptions.DEFAULT.withConcurrency(8)}. */
public final class WorkerOptions {
  public static final WorkerOptions DEFAULT = new WorkerOptions();

  String url;
  int concurrency = 1;
  long leaseSeconds = 30;
  Duration timeout;
  boolean retryTimeouts;
  Duration stopGrace;
  Predicate<Throwable> retryOn = error -> false;
  int maxAttempts = Integer.MAX_VALUE;

  private WorkerOptions() {}

  /** The URL from {@code rmb-peer app add}, instead of the variable RMB_REDIS. */
  public WorkerOptions withUrl(String url) {
    return with(copy -> copy.url = Objects.requireNonNull(url, "url"));
  }

  /** How many requests run at once. Each has a thread and a connection. */
  public WorkerOptions withConcurrency(int concurrency) {
    require(concurrency >= 1 && concurrency <= 1000, "the concurrency must be 1 to 1000");
    return with(copy -> copy.concurrency = concurrency);
  }

  /** How long after a crash the gateway gives the requests to another worker. */
  public WorkerOptions withLease(Duration lease) {
    long seconds = lease.toSeconds();
    require(seconds >= 1 && seconds <= 86400, "the lease must be 1 to 86400 seconds");
    return with(copy -> copy.leaseSeconds = seconds);
  }

  /** After this time, the caller gets error 504, and the handler's thread is interrupted. */
  public WorkerOptions withTimeout(Duration timeout) {
    require(timeout.compareTo(Duration.ZERO) > 0, "the timeout must be positive");
    return with(copy -> copy.timeout = timeout);
  }

  /**
   * Lets the timeout only interrupt the handler. If it then throws, the request is retried. If it
   * returns, that is the result.
   */
  public WorkerOptions withRetryTimeouts(boolean retryTimeouts) {
    return with(copy -> copy.retryTimeouts = retryTimeouts);
  }

  /**
   * How long a stop waits for a handler whose signal has fired. For no limit, pass {@code
   * ChronoUnit.FOREVER.getDuration()}. By default, a stop abandons only a handler whose timeout has
   * ended, after 25 seconds.
   */
  public WorkerOptions withStopGrace(Duration stopGrace) {
    require(!stopGrace.isNegative(), "the stop grace must not be negative");
    return with(copy -> copy.stopGrace = stopGrace);
  }

  /** Exceptions of these classes and their subclasses count as {@link RetryLaterException}. */
  @SafeVarargs
  public final WorkerOptions withRetryOn(Class<? extends Throwable>... types) {
    var named = new ArrayList<Class<?>>();
    for (var type : types) {
      named.add(Objects.requireNonNull(type, "type"));
    }
    return withRetryOn(error -> named.stream().anyMatch(type -> type.isInstance(error)));
  }

  /** Exceptions that pass this test count as {@link RetryLaterException}. */
  public WorkerOptions withRetryOn(Predicate<Throwable> test) {
    return with(copy -> copy.retryOn = Objects.requireNonNull(test, "test"));
  }

  /** The attempt at which an error is final, even if it asks for a retry. */
  public WorkerOptions withMaxAttempts(int maxAttempts) {
    require(maxAttempts >= 1, "the limit of attempts must be 1 or more");
    return with(copy -> copy.maxAttempts = maxAttempts);
  }

  private WorkerOptions with(Consumer<WorkerOptions> change) {
    var copy = new WorkerOptions();
    copy.url = url;
    copy.concurrency = concurrency;
    copy.leaseSeconds = leaseSeconds;
    copy.timeout = timeout;
    copy.retryTimeouts = retryTimeouts;
    copy.stopGrace = stopGrace;
    copy.retryOn = retryOn;
    copy.maxAttempts = maxAttempts;
    change.accept(copy);
    return copy;
  }

  private static void require(boolean isValid, String rule) {
    if (!isValid) {
      throw new IllegalArgumentException(rule);
    }
  }
}

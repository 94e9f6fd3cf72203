package rmbpeer;

import java.time.Duration;
import java.util.Objects;

/** Immutable options of a worker: {@code WorkerOptions.DEFAULT.withConcurrency(8)}. */
public final class WorkerOptions {
  public static final WorkerOptions DEFAULT = new WorkerOptions(null, 1, 30);

  final String url;
  final int concurrency;
  final long leaseSeconds;

  private WorkerOptions(String url, int concurrency, long leaseSeconds) {
    if (concurrency < 1 || concurrency > 1000) {
      throw new IllegalArgumentException("the concurrency must be 1 to 1000");
    }
    if (leaseSeconds < 1 || leaseSeconds > 86400) {
      throw new IllegalArgumentException("the lease must be 1 to 86400 seconds");
    }
    this.url = url;
    this.concurrency = concurrency;
    this.leaseSeconds = leaseSeconds;
  }

  /** The URL from {@code rmb-peer app add}, instead of the variable RMB_REDIS. */
  public WorkerOptions withUrl(String url) {
    return new WorkerOptions(Objects.requireNonNull(url, "url"), concurrency, leaseSeconds);
  }

  /** How many requests run at once. Each has a thread and a connection. */
  public WorkerOptions withConcurrency(int concurrency) {
    return new WorkerOptions(url, concurrency, leaseSeconds);
  }

  /** How long after a crash the gateway gives the requests to another worker. */
  public WorkerOptions withLease(Duration lease) {
    return new WorkerOptions(url, concurrency, lease.toSeconds());
  }
}

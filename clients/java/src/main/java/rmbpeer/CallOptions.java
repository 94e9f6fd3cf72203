package rmbpeer;

import java.time.Duration;
import org.json.JSONObject;

/** Immutable options of a call: {@code CallOptions.DEFAULT.withFailFast(true)}. */
public final class CallOptions {
  public static final CallOptions DEFAULT =
      new CallOptions(Duration.ofSeconds(30), false, false, false, null);

  final Duration timeout;
  final boolean explainTimeout;
  private final boolean failFast;
  private final boolean needWorker;
  private final String traceparent;

  private CallOptions(
      Duration timeout, boolean failFast, boolean needWorker, boolean explainTimeout,
      String traceparent) {
    this.timeout = timeout;
    this.failFast = failFast;
    this.needWorker = needWorker;
    this.explainTimeout = explainTimeout;
    this.traceparent = traceparent;
  }

  /** How long to wait for the result. */
  public CallOptions withTimeout(Duration timeout) {
    return new CallOptions(timeout, failFast, needWorker, explainTimeout, traceparent);
  }

  /** Whether the call fails at once if the site is offline. */
  public CallOptions withFailFast(boolean failFast) {
    return new CallOptions(timeout, failFast, needWorker, explainTimeout, traceparent);
  }

  /** Whether the call fails with error 404 if the command has no worker. */
  public CallOptions withNeedWorker(boolean needWorker) {
    return new CallOptions(timeout, failFast, needWorker, explainTimeout, traceparent);
  }

  /** Whether to wait up to 10 seconds longer for the gateway's error 504, which names the cause. */
  public CallOptions withExplainTimeout(boolean explainTimeout) {
    return new CallOptions(timeout, failFast, needWorker, explainTimeout, traceparent);
  }

  /** The W3C trace context for the handler, or null. */
  public CallOptions withTraceparent(String traceparent) {
    return new CallOptions(timeout, failFast, needWorker, explainTimeout, traceparent);
  }

  JSONObject fields() {
    String tags = failFast ? "fail-fast" : null;
    if (needWorker) {
      tags = failFast ? "fail-fast,need-worker" : "need-worker";
    }
    return new JSONObject()
        .putOpt("tag", tags)
        .putOpt("traceparent", traceparent);
  }
}

package rmbpeer;

import java.time.Duration;
import org.json.JSONObject;

/** Immutable options of a call: {@code CallOptions.DEFAULT.withFailFast(true)}. */
public final class CallOptions {
  public static final CallOptions DEFAULT = new CallOptions(Duration.ofSeconds(30), false, false);

  final Duration timeout;
  final boolean explainTimeout;
  private final boolean failFast;

  private CallOptions(Duration timeout, boolean failFast, boolean explainTimeout) {
    this.timeout = timeout;
    this.failFast = failFast;
    this.explainTimeout = explainTimeout;
  }

  /** How long to wait for the result. */
  public CallOptions withTimeout(Duration timeout) {
    return new CallOptions(timeout, failFast, explainTimeout);
  }

  /** Whether the call fails at once if the site is offline. */
  public CallOptions withFailFast(boolean failFast) {
    return new CallOptions(timeout, failFast, explainTimeout);
  }

  /** Whether to wait up to 10 seconds longer for the gateway's error 504, which names the cause. */
  public CallOptions withExplainTimeout(boolean explainTimeout) {
    return new CallOptions(timeout, failFast, explainTimeout);
  }

  JSONObject fields() {
    return new JSONObject().putOpt("tag", failFast ? "fail-fast" : null);
  }
}

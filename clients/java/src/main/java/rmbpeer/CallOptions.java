package rmbpeer;

import java.time.Duration;
import org.json.JSONObject;

/** Immutable options of a call: {@code CallOptions.DEFAULT.withFailFast(true)}. */
public final class CallOptions {
  public static final CallOptions DEFAULT = new CallOptions(Duration.ofSeconds(30), false);

  final Duration timeout;
  private final boolean failFast;

  private CallOptions(Duration timeout, boolean failFast) {
    this.timeout = timeout;
    this.failFast = failFast;
  }

  /** How long to wait for the result. */
  public CallOptions withTimeout(Duration timeout) {
    return new CallOptions(timeout, failFast);
  }

  /** Whether the call fails at once if the site is offline. */
  public CallOptions withFailFast(boolean failFast) {
    return new CallOptions(timeout, failFast);
  }

  JSONObject fields() {
    return new JSONObject().putOpt("tag", failFast ? "fail-fast" : null);
  }
}

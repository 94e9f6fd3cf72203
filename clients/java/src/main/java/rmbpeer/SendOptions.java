package rmbpeer;

import java.time.Duration;
import java.time.Instant;
import java.util.Map;
import org.json.JSONObject;

/** Immutable options of a durable message: {@code SendOptions.DEFAULT.withKey("order-17")}. */
public final class SendOptions {
  public static final SendOptions DEFAULT =
      new SendOptions(Duration.ofSeconds(30), Duration.ofDays(7), null, null, null, null);

  final Duration timeout;
  private final Duration keep;
  private final String key;
  private final String orderingKey;
  private final String traceparent;
  private final Instant notBefore;

  private SendOptions(
      Duration timeout, Duration keep, String key, String orderingKey, String traceparent,
      Instant notBefore) {
    this.timeout = timeout;
    this.keep = keep;
    this.key = key;
    this.orderingKey = orderingKey;
    this.traceparent = traceparent;
    this.notBefore = notBefore;
  }

  /** How long to wait for the receipt. */
  public SendOptions withTimeout(Duration timeout) {
    return new SendOptions(timeout, keep, key, orderingKey, traceparent, notBefore);
  }

  /** How long the message may wait for its receiver, in whole seconds. */
  public SendOptions withKeep(Duration keep) {
    return new SendOptions(timeout, keep, key, orderingKey, traceparent, notBefore);
  }

  /** The idempotency key: the receiver delivers only the first message that has it. */
  public SendOptions withKey(String key) {
    return new SendOptions(timeout, keep, key, orderingKey, traceparent, notBefore);
  }

  /** The message keeps its order only with those that have the same ordering key. */
  public SendOptions withOrderingKey(String orderingKey) {
    return new SendOptions(timeout, keep, key, orderingKey, traceparent, notBefore);
  }

  /** The W3C trace context for the handler, or null. */
  public SendOptions withTraceparent(String traceparent) {
    return new SendOptions(timeout, keep, key, orderingKey, traceparent, notBefore);
  }

  /** The message waits at its receiver until this time, which must be within its keep; or null. */
  public SendOptions withNotBefore(Instant notBefore) {
    return new SendOptions(timeout, keep, key, orderingKey, traceparent, notBefore);
  }

  JSONObject fields() {
    return new JSONObject()
        .put("keep", keep.toSeconds())
        .put("one_way", notBefore == null ? true : Map.of("not_before", notBefore.toString()))
        .put("receipt", "accepted")
        .putOpt("key", key)
        .putOpt("ordering_key", orderingKey)
        .putOpt("traceparent", traceparent);
  }
}

package rmbpeer;

import java.nio.file.Path;
import java.time.Duration;
import java.time.Instant;
import org.json.JSONObject;

/** Immutable options of a durable message: {@code SendOptions.DEFAULT.withKey("order-17")}. */
public final class SendOptions {
  public static final SendOptions DEFAULT = new SendOptions(
      Duration.ofSeconds(30), Duration.ofDays(7), null, null, null, null, false, false, null);

  final Duration timeout;
  private final Duration keep;
  private final String key;
  private final String orderingKey;
  private final String traceparent;
  private final Instant notBefore;
  final boolean replace;
  final boolean supersede;
  final Path file;

  private SendOptions(
      Duration timeout, Duration keep, String key, String orderingKey, String traceparent,
      Instant notBefore, boolean replace, boolean supersede, Path file) {
    this.timeout = timeout;
    this.keep = keep;
    this.key = key;
    this.orderingKey = orderingKey;
    this.traceparent = traceparent;
    this.notBefore = notBefore;
    this.replace = replace;
    this.supersede = supersede;
    this.file = file;
  }

  /** How long to wait for the receipt. */
  public SendOptions withTimeout(Duration timeout) {
    return new SendOptions(
        timeout, keep, key, orderingKey, traceparent, notBefore, replace, supersede, file);
  }

  /** How long the message may wait for its receiver, in whole seconds. */
  public SendOptions withKeep(Duration keep) {
    return new SendOptions(
        timeout, keep, key, orderingKey, traceparent, notBefore, replace, supersede, file);
  }

  /** The idempotency key: the receiver delivers only the first message that has it. */
  public SendOptions withKey(String key) {
    return new SendOptions(
        timeout, keep, key, orderingKey, traceparent, notBefore, replace, supersede, file);
  }

  /** The message keeps its order only with those that have the same ordering key. */
  public SendOptions withOrderingKey(String orderingKey) {
    return new SendOptions(
        timeout, keep, key, orderingKey, traceparent, notBefore, replace, supersede, file);
  }

  /** The W3C trace context for the handler, or null. */
  public SendOptions withTraceparent(String traceparent) {
    return new SendOptions(
        timeout, keep, key, orderingKey, traceparent, notBefore, replace, supersede, file);
  }

  /** The message waits at its receiver until this time, which must be within its keep; or null. */
  public SendOptions withNotBefore(Instant notBefore) {
    return new SendOptions(
        timeout, keep, key, orderingKey, traceparent, notBefore, replace, supersede, file);
  }

  /**
   * Puts the message in the place of the waiting one with its key. If that one has started, this
   * one becomes a dead letter.
   */
  public SendOptions withReplace(boolean replace) {
    return new SendOptions(
        timeout, keep, key, orderingKey, traceparent, notBefore, replace, supersede, file);
  }

  /**
   * Cancels the earlier messages with its key. This one runs even if one of them has. It excludes
   * {@link #withReplace}.
   */
  public SendOptions withSupersede(boolean supersede) {
    return new SendOptions(
        timeout, keep, key, orderingKey, traceparent, notBefore, replace, supersede, file);
  }

  /**
   * A file of any size, or null. A copy travels with the message. The timeout begins after the
   * copy, and grows by a second per 10 MB.
   */
  public SendOptions withFile(Path file) {
    return new SendOptions(
        timeout, keep, key, orderingKey, traceparent, notBefore, replace, supersede, file);
  }

  JSONObject fields() {
    // A gateway without files rejects `file` in `one_way`, but would ignore such a field.
    var oneWay = new JSONObject()
        .putOpt("not_before", notBefore == null ? null : notBefore.toString())
        .putOpt("replace", replace ? true : null)
        .putOpt("supersede", supersede ? true : null)
        .putOpt("file", file == null ? null : true);
    return new JSONObject()
        .put("keep", keep.toSeconds())
        .put("one_way", oneWay.isEmpty() ? true : oneWay)
        .put("receipt", "accepted")
        .putOpt("key", key)
        .putOpt("ordering_key", orderingKey)
        .putOpt("traceparent", traceparent);
  }
}

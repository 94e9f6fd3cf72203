package rmbpeer;

import java.nio.file.Path;
import java.time.Instant;
import java.util.Arrays;
import java.util.List;
import java.util.UUID;
import java.util.concurrent.CompletableFuture;

/**
 * What a handler gets.
 *
 * @param payload what the caller sent
 * @param caller the caller's verified site name, or its id if no name is known
 * @param uid the message id, which is the same in each attempt
 * @param attempt the number of this attempt, from 1
 * @param key the idempotency key of a durable message, or null
 * @param deadline when the request expires, or null
 * @param traceparent the caller's W3C trace context, or null
 * @param signal completes when the caller cancels, a call's deadline passes or the timeout ends
 * @param source the caller's twin id, with ":session" if it has one. Unlike a name, it never
 *     passes to another site
 * @param file the message's verified file, or null. It is deleted after the handler has succeeded
 */
public record Request(
    Payload payload, String caller, String uid, int attempt, String key,
    Instant deadline, String traceparent, CompletableFuture<Void> signal, String source,
    Path file) {
  /** A request without a file. */
  public Request(
      Payload payload, String caller, String uid, int attempt, String key,
      Instant deadline, String traceparent, CompletableFuture<Void> signal, String source) {
    this(payload, caller, uid, attempt, key, deadline, traceparent, signal, source, null);
  }

  /** A request whose source is its caller. */
  public Request(
      Payload payload, String caller, String uid, int attempt, String key,
      Instant deadline, String traceparent, CompletableFuture<Void> signal) {
    this(payload, caller, uid, attempt, key, deadline, traceparent, signal, caller);
  }

  /** A request without a deadline and a trace context. */
  public Request(Payload payload, String caller, String uid, int attempt, String key) {
    this(payload, caller, uid, attempt, key, null, null, new CompletableFuture<>());
  }

  /** A first attempt from the site "test", for testing a handler. */
  public static Request of(Object payload) {
    return new Request(Payload.of(payload), "test", UUID.randomUUID().toString(), 1, null);
  }

  /** The same request with a file, for testing a handler. */
  public Request withFile(Path file) {
    return new Request(
        payload, caller, uid, attempt, key, deadline, traceparent, signal, source, file);
  }

  /** Whether the signal has fired. */
  public boolean isCancelled() {
    return signal.isDone();
  }

  /** Ignores the signal. */
  @Override
  public boolean equals(Object other) {
    return other instanceof Request request && values().equals(request.values());
  }

  @Override
  public int hashCode() {
    return values().hashCode();
  }

  private List<Object> values() {
    return Arrays.asList(payload, caller, uid, attempt, key, deadline, traceparent, source, file);
  }
}

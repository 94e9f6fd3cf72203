package rmbpeer;

import java.time.Duration;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.UUID;
import java.util.concurrent.CompletableFuture;
import org.json.JSONObject;

/** The state of one request, from its creation to its last response. No I/O. */
final class Call {
  final String ref;
  final JSONObject request;
  final Payload payload;
  final boolean isDurable;
  /** One response for each site, or an RmbException. */
  final CompletableFuture<List<JSONObject>> responses = new CompletableFuture<>();

  private final long deadlineNanos;
  private final Map<String, JSONObject> byMember = new LinkedHashMap<>();
  private int expected;
  private String entry;
  private boolean isConfirmed;

  Call(JSONObject request, Payload payload, Duration timeout) {
    this(payload.addTo(request), payload, timeout, request.has("keep"), 1);
  }

  private Call(
      JSONObject request, Payload payload, Duration timeout, boolean isDurable, int expected) {
    ref = request.has("ref") ? request.getString("ref") : newRef();
    this.request = request.put("ref", ref);
    this.payload = payload;
    this.isDurable = isDurable;
    this.expected = expected;
    deadlineNanos = System.nanoTime() + timeout.toNanos();
  }

  static String newRef() {
    return UUID.randomUUID().toString();
  }

  /** A request without a payload or responses. It is complete when Redis has it. */
  static Call pushOnly(JSONObject request, Duration timeout) {
    return new Call(request, null, timeout, true, 0);
  }

  /** Marks the request as sent and returns true, unless the call has ended. */
  synchronized boolean beginPush(long now) {
    if (responses.isDone()) {
      return false;
    }
    long secondsLeft = (long) Math.ceil((deadlineNanos - System.nanoTime()) / 1e9);
    request.put("now", now);
    request.put("exp", isDurable ? 0 : Math.max(1, secondsLeft));
    entry = request.toString(0);
    return true;
  }

  synchronized void undoPush() {
    entry = null;
  }

  /** The request as it was pushed, or null. */
  synchronized String entry() {
    return entry;
  }

  synchronized void confirmPush() {
    isConfirmed = true;
    completeIfReady();
  }

  synchronized void receive(JSONObject response) {
    byMember.putIfAbsent(response.optString("member"), response);
    expected = response.optInt("expected", 1);
    completeIfReady();
  }

  synchronized void failIfUnsent(long code, String message) {
    if (entry == null) {
      fail(code, message, false);
    }
  }

  void fail(long code, String message, boolean mayHaveRun) {
    responses.completeExceptionally(new RmbException(code, message, mayHaveRun));
  }

  private void completeIfReady() {
    if (isConfirmed && byMember.size() >= expected) {
      responses.complete(List.copyOf(byMember.values()));
    }
  }
}

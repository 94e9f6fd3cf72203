package rmbpeer;

import static rmbpeer.RmbException.CANCELLED;

import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import org.json.JSONArray;
import org.json.JSONObject;
import redis.clients.jedis.Protocol.Command;
import redis.clients.jedis.exceptions.JedisException;

/** Cancels a sent message. It has one result for each site. */
final class Cancellation extends Polling<List<CancelResult>> {
  static final String LIST = "msgbus.system.cancel";

  private static final String NOT_TAKEN =
      "the local gateway has not confirmed the cancellation in time; it stays queued";
  private static final String SILENT =
      "the site has not responded in time; an offline site gets the cancellation when it returns";

  /** Has {@code uid}, or {@code key}, {@code dst} and {@code refs}. */
  final JSONObject target;
  final CancelOptions options;

  private final Map<String, CancelResult> bySite = new LinkedHashMap<>();
  private boolean isPushed;

  Cancellation(JSONObject target, CancelOptions options) {
    super(options.timeout);
    this.target = target;
    this.options = options;
  }

  /** Returns the entry for the request list. The sender pushes it, and then calls advance. */
  Call asRequest() {
    var request = new JSONObject(target, "dst")
        .put("cancel", target.get("key"))
        .put("confirm", list)
        .put("ret", list);
    return Call.pushOnly(request, options.timeout);
  }

  @Override
  void advance(Link link, Script script) {
    if (!isPushed && !options.inOrder) {
      push(link, script);
    } else if (poll(link) || isLate()) {
      deleteList(link);
      results.complete(finalResults());
    }
  }

  /** Ends the wait. A cancellation that was pushed still takes effect. */
  @Override
  void abandon(String message) {
    results.completeExceptionally(new RmbException(CANCELLED, message, true));
  }

  private void push(Link link, Script script) {
    try {
      script.step(link, List.of(list), "clock"); // this also replaces a dead connection
      isPushed = true;
      script.step(link, List.of(list), "cancel", target.put("confirm", list));
    } catch (JedisException error) {
      if (isPushed || isLate()) {
        throw unavailable(error, isPushed);
      }
    }
  }

  /** Returns whether each site has its outcome. */
  private boolean poll(Link link) {
    try {
      var entries = (List<?>) link.run(Command.LRANGE, list, 0, -1);
      for (int index = entries.size() - 1; index >= 0; index--) { // the oldest is the last
        resultsIn((byte[]) entries.get(index)).forEach(result -> receive((JSONObject) result));
      }
    } catch (JedisException error) {
      Log.CLIENT.debug("cannot read the results of a cancellation: " + error.getMessage());
    }
    return !bySite.isEmpty() && bySite.values().stream().noneMatch(Cancellation::isOpen);
  }

  /** An entry is a confirmation, or the error of a rejected request. */
  private static JSONArray resultsIn(byte[] entry) {
    JSONObject fields = Json.envelope(entry);
    JSONObject error = fields.optJSONObject("err");
    if (error == null) {
      return fields.getJSONArray("results");
    }
    return new JSONArray().put(Map.of("outcome", "invalid", "detail", error.optString("message")));
  }

  private void receive(JSONObject fields) {
    var result = new CancelResult(
        fields.optString("uid", null),
        fields.optString("site", null),
        fields.getString("outcome"),
        fields.optString("detail", null),
        fields.optBoolean("may_have_run", true)); // a gateway before 0.11.0 omits it
    bySite.merge(result.site(), result, (earlier, later) -> isOpen(earlier) ? later : earlier);
  }

  private List<CancelResult> finalResults() {
    if (bySite.isEmpty()) {
      String uid = target.optString("uid", null);
      return List.of(new CancelResult(uid, null, "unconfirmed", NOT_TAKEN));
    }
    return bySite.values().stream().map(Cancellation::finalResult).toList();
  }

  private static CancelResult finalResult(CancelResult result) {
    return switch (result.outcome()) {
      case "invalid" -> throw new RmbException(400, result.detail(), false);
      case "sent" -> new CancelResult(result.uid(), result.site(), "unconfirmed", SILENT);
      default -> result;
    };
  }

  private static boolean isOpen(CancelResult result) {
    return result.outcome().equals("sent");
  }
}

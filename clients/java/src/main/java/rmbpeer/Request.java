package rmbpeer;

import org.json.JSONObject;

/**
 * What a handler gets.
 *
 * @param payload what the caller sent
 * @param caller the caller's verified site name, or its id if no name is known
 * @param uid the message id, which is the same in each attempt
 * @param attempt the number of this attempt, from 1
 * @param key the idempotency key of a durable message, or null
 */
public record Request(Payload payload, String caller, String uid, int attempt, String key) {
  static Request from(JSONObject message) {
    return new Request(
        Payload.from(message),
        message.optString("src_name", message.getString("src")),
        message.getString("ref"),
        message.optInt("attempt", 1),
        message.optString("key", null));
  }
}

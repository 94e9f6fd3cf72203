package rmbpeer;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.time.Instant;
import java.util.ArrayList;
import java.util.List;
import org.json.JSONObject;
import redis.clients.jedis.Protocol.Command;
import redis.clients.jedis.exceptions.JedisException;

/** Asks the gateway for one page of rows. */
final class Query extends Polling<Query.Page> {
  private static final String QUERIES = "msgbus.system.where";
  private static final int ROWS_MAX = 1000;
  /** After a first write, Redis runs a script even if it is out of memory. */
  private static final String PUSH =
      "redis.call('DEL', KEYS[2]) return redis.call('LPUSH', KEYS[1], ARGV[1])";
  private static final String NO_RESPONSE =
      "the local gateway has not responded: it is stopped, busy, or older than 0.12.0";

  /** {@code next} is null on the last page. */
  record Page(List<Row> rows, String next) {}

  final WhereOptions options;

  private final String entry;
  private boolean isPushed;

  /** {@code after} is the {@code next} of the previous page, or empty. */
  Query(WhereOptions options, String after) {
    super(options.timeout);
    this.options = options;
    JSONObject where = options.fields().put("limit", ROWS_MAX).put("after", after);
    entry = new JSONObject().put("where", where).put("ret", list).toString();
  }

  @Override
  void advance(Link link, Script script) {
    try {
      if (!isPushed) {
        script.step(link, List.of(list), "clock"); // this also replaces a dead connection
        link.run(Command.EVAL, PUSH, 2, QUERIES, list, entry); // a repeat only reads again
        isPushed = true;
      } else if (link.run(Command.LINDEX, list, 0) instanceof byte[] response) {
        deleteList(link);
        results.complete(pageOf(new JSONObject(new String(response, UTF_8))));
      } else if (isLate()) {
        link.run(Command.LREM, QUERIES, 1, entry);
        throw new RmbException(RmbException.TIMEOUT, NO_RESPONSE, false);
      }
    } catch (JedisException error) {
      if (isLate()) {
        throw unavailable(error, false);
      }
    }
  }

  @Override
  void abandon(String message) {
    results.completeExceptionally(new RmbException(RmbException.CANCELLED, message, false));
  }

  private static Page pageOf(JSONObject response) {
    JSONObject error = response.optJSONObject("err");
    if (error != null) {
      throw new RmbException(error.getLong("code"), error.getString("message"), false);
    }
    var rows = new ArrayList<Row>();
    response.getJSONArray("rows").forEach(fields -> rows.add(rowOf((JSONObject) fields)));
    return new Page(rows, response.optString("next", null));
  }

  private static Row rowOf(JSONObject fields) {
    return new Row(
        fields.getString("site"), fields.getString("state"), timeIn(fields, "since"),
        fields.optString("why"), fields.optString("work"), fields.optString("key"),
        fields.optString("uid"), fields.optString("command"), timeIn(fields, "due"));
  }

  private static Instant timeIn(JSONObject fields, String name) {
    return fields.isNull(name) ? null : Instant.ofEpochSecond(fields.getLong(name));
  }
}

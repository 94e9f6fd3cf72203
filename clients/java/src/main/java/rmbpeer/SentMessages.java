package rmbpeer;

import java.time.Duration;
import java.time.Instant;
import java.util.Arrays;
import java.util.Collection;
import java.util.Comparator;
import java.util.HashMap;
import java.util.HashSet;
import java.util.LinkedHashMap;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Set;
import org.json.JSONObject;

/** What two gateways would know of a fake's durable messages. A key never expires. No I/O. */
final class SentMessages {
  private static final long KEEP_SECONDS_MAX = Duration.ofDays(30).toSeconds();
  private static final List<String> STATES =
      List.of("waiting", "scheduled", "delivered", "failed", "handled", "cancelled");
  private static final List<String> OPEN = STATES.subList(0, 4);
  private static final String HAS_RUN = "the last message with this key has already run";
  private static final String STILL_SUPERSEDES =
      "Earlier messages with this key are cancelled, unless they equal this one";

  /** {@code key} is empty if it has none. {@code file} is the content of its file, or null. */
  record Message(
      String uid, String site, String command, Payload payload, String key, Instant due,
      boolean replaces, boolean supersedes, boolean isBeyondKeep, byte[] file) {
    /** Throws if the message is malformed. */
    static Message of(Call call, byte[] file) {
      JSONObject fields = call.request;
      JSONObject oneWay = fields.get("one_way") instanceof JSONObject map ? map : new JSONObject();
      final Instant due = Instant.parse(oneWay.optString("not_before", Instant.EPOCH.toString()));
      long keep = fields.getLong("keep");
      if (keep > KEEP_SECONDS_MAX) {
        throw new RmbException(400, "keep must be within 30 days", false);
      }
      if (oneWay.has("replace") && !fields.has("key")) {
        throw new RmbException(400, "a replacement needs a key", false);
      }
      if (oneWay.has("supersede") && (oneWay.has("replace") || !fields.has("key"))) {
        throw new RmbException(400, "supersede needs a key, and excludes replace", false);
      }
      return new Message(
          call.ref, fields.getString("dst"), fields.getString("cmd"), call.payload,
          fields.optString("key"), due, oneWay.has("replace"), oneWay.has("supersede"),
          due.isAfter(Instant.now().plusSeconds(keep)), file);
    }

    List<String> siteAndKey() {
      return List.of(site, key);
    }

    Row row(String state, Instant since, String why, String work) {
      Instant time = due.equals(Instant.EPOCH) ? null : due;
      return new Row(site, state, since, why, work, key, uid, command, time);
    }

    boolean repeats(Message first) {
      return !replaces || first.replaces && hasContentOf(first);
    }

    boolean hasContentOf(Message other) {
      boolean isSamePayload = Arrays.equals(other.payload.bytes(), payload.bytes());
      return isSamePayload && Arrays.equals(other.file, file)
          && other.command.equals(command) && other.due.equals(due);
    }
  }

  private final Set<Message> waiting = new LinkedHashSet<>();
  private final Map<List<String>, Message> byKey = new HashMap<>();
  /** The uid of a repeat leads to the first message. */
  private final Map<String, Message> byUid = new HashMap<>();
  /** A key's last message, if it has run and only cancellations have followed. */
  private final Map<List<String>, Message> lastRun = new HashMap<>();
  private final Set<Message> started = new HashSet<>();
  /** In the order of sending, without repeats. */
  private final Map<Message, Row> rows = new LinkedHashMap<>();

  /** Lets a message wait, unless it is a repeat. Throws if either gateway would reject it. */
  synchronized void add(Message message) {
    Message last = byKey.get(message.siteAndKey());
    if (message.supersedes && last != null && !repeatsVersion(message, last)) {
      take(last);
      freeKey(last);
    }
    if (message.supersedes || !message.isBeyondKeep) {
      lastRun.remove(message.siteAndKey());
    }
    if (message.isBeyondKeep) {
      String effect = message.supersedes ? ". " + STILL_SUPERSEDES : "";
      throw new RmbException(400, "the time must be within keep" + effect, false);
    }
    Message first = byKey.get(message.siteAndKey());
    if (first != null && !first.command.equals(message.command)) {
      throw new RmbException(409, "the key was already used for another command", false);
    }
    if (first != null && message.repeats(first)) {
      byUid.put(message.uid, first);
      return;
    }
    if (first != null && !take(first)) {
      String reason = "a worker has already had the message that this one was to replace";
      throw new RmbException(409, reason, false);
    }
    waiting.add(message);
    setState(message, "scheduled", "", "");
    byUid.put(message.uid, message);
    if (!message.key.isEmpty()) {
      byKey.put(message.siteAndKey(), message);
    }
  }

  private boolean repeatsVersion(Message message, Message last) {
    return last.supersedes && !hasFailed(last) && message.hasContentOf(last);
  }

  /** The earliest comes first. */
  synchronized List<Message> waiting() {
    return waiting.stream().sorted(Comparator.comparing(Message::due)).toList();
  }

  /** Gives a message to a worker. Returns false if it was not waiting. */
  synchronized boolean start(Message message) {
    if (!take(message)) {
      return false;
    }
    setState(message, "delivered", "", "");
    return started.add(message);
  }

  synchronized void finish(Message message) {
    setState(message, "handled", "", "");
  }

  synchronized void fail(Message message, Throwable error) {
    setState(message, "failed", Objects.toString(error.getMessage(), error.toString()), "failed");
  }

  /** Undoes {@link #start}, because no worker has had the message. */
  synchronized void reject(Message message, Throwable error) {
    started.remove(message);
    freeKey(message);
    setState(message, "failed", error.getMessage(), "not run");
  }

  /** Returns the rows that a gateway would select. */
  synchronized List<Row> rows(WhereOptions query) {
    if (!STATES.containsAll(query.states)) {
      throw new RmbException(400, "states must have some of: " + String.join(", ", STATES), false);
    }
    List<String> defaults = query.key.isEmpty() ? OPEN : STATES;
    List<String> states = query.states.isEmpty() ? defaults : query.states;
    Instant latest = Instant.now().minus(query.olderThan);
    return (query.key.isEmpty() ? rows.values() : latestRows(query.key)).stream()
        .filter(row -> states.contains(row.state()) && !row.since().isAfter(latest))
        .filter(row -> query.sites.isEmpty() || query.sites.contains(row.site()))
        .filter(row -> query.command.isEmpty() || query.command.equals(row.command()))
        .toList();
  }

  private Collection<Row> latestRows(String key) {
    var bySite = new LinkedHashMap<String, Row>();
    rows.forEach((message, row) -> {
      if (message.key.equals(key)) {
        String ofKey = hasVersionRun(message.site, key) ? "may be done" : "not run";
        String work = row.state().equals("cancelled") ? ofKey : row.work();
        bySite.put(message.site, message.row(row.state(), row.since(), row.why(), work));
      }
    });
    return bySite.values();
  }

  private void setState(Message message, String state, String why, String work) {
    rows.put(message, message.row(state, Instant.now(), why, work));
  }

  private boolean hasFailed(Message message) {
    return rows.get(message).state().equals("failed");
  }

  private boolean hasVersionRun(String site, String key) {
    return !key.isEmpty()
        && started.stream().anyMatch(one -> one.site.equals(site) && one.key.equals(key));
  }

  /** Ends a message's wait, which cancels it unless it then runs. False if it was not waiting. */
  private boolean take(Message message) {
    if (waiting.contains(message)) {
      setState(message, "cancelled", "", "");
    }
    return waiting.remove(message);
  }

  private void freeKey(Message message) {
    if (hasFailed(message)) {
      setState(message, "cancelled", "", "");
    }
    byKey.remove(message.siteAndKey());
  }

  synchronized CancelResult cancel(Cancellation cancellation) {
    JSONObject target = cancellation.target;
    String uid = target.optString("uid", null);
    String site = uid == null ? target.getJSONArray("dst").optString(0) : null;
    var message = uid == null ? byKey.get(List.of(site, target.getString("key"))) : byUid.get(uid);
    if (cancellation.options.inOrder && uid == null && message == null) {
      message = lastRun.get(List.of(site, target.getString("key")));
    }
    if (uid == null && message != null && !waiting.contains(message)) {
      if (cancellation.options.inOrder) {
        freeKey(message);
        lastRun.put(message.siteAndKey(), message);
      }
      return new CancelResult(message.uid, site, "finished", HAS_RUN);
    }
    if (!waiting.contains(message)) {
      return new CancelResult(uid, site, "unknown", null);
    }
    if (uid != null && !uid.equals(message.uid)) {
      String detail = "it only repeated the key of " + message.uid + ": cancel that one";
      return new CancelResult(uid, message.site, "unconfirmed", detail);
    }
    take(message);
    freeKey(message);
    boolean mayHaveRun = hasVersionRun(message.site, message.key);
    return new CancelResult(message.uid, message.site, "removed", null, mayHaveRun);
  }
}

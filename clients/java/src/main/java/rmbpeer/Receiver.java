package rmbpeer;

import java.util.List;
import java.util.Map;
import java.util.UUID;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.locks.LockSupport;
import org.json.JSONException;
import org.json.JSONObject;
import redis.clients.jedis.Protocol.Command;
import redis.clients.jedis.exceptions.JedisException;

/** Reads a client's reply list while calls are open. An entry is removed only after it arrived. */
final class Receiver {
  private static final int WAIT_SECONDS = 2;
  private static final int PAUSE_MS = 100;

  final String list = newList();

  private final Map<String, Call> calls = new ConcurrentHashMap<>();
  private final Thread thread = Threads.daemon(this::run);
  private final Link link;
  private final Script script;
  private volatile boolean isClosed;

  Receiver(Connector connector, Script script) {
    this.link = new Link(connector);
    this.script = script;
  }

  /** The gateway gives lists with this prefix an expiry. */
  static String newList() {
    return "rmb-call.lib." + UUID.randomUUID();
  }

  /** Only the sender's thread calls this. */
  void expect(Call call) {
    calls.put(call.ref, call);
    call.responses.whenComplete((responses, error) -> calls.remove(call.ref));
    if (thread.getState() == Thread.State.NEW) {
      thread.start();
    }
    LockSupport.unpark(thread);
  }

  void close() {
    isClosed = true;
    LockSupport.unpark(thread);
    link.close();
  }

  private void run() {
    List<?> batch = List.of();
    boolean isFailing = false;
    while (!isClosed) {
      if (calls.isEmpty() && (batch.isEmpty() || isFailing)) {
        LockSupport.park();
        continue;
      }
      try {
        batch = batch.isEmpty() ? awaitBatch() : nextBatch(batch);
        batch.forEach(entry -> deliver((byte[]) entry));
        isFailing = false;
      } catch (RuntimeException error) {
        if (!isFailing && !isClosed) {
          Log.CLIENT.warn("cannot read responses, trying again: " + error.getMessage());
        }
        isFailing = true;
        Threads.pause(PAUSE_MS);
      }
    }
    link.close();
  }

  private List<?> awaitBatch() {
    try {
      Object oldest = link.once(Command.BLMOVE, list, list, "RIGHT", "RIGHT", WAIT_SECONDS);
      return oldest == null ? List.of() : List.of(oldest);
    } catch (JedisException error) { // a full Redis rejects the wait, but not the script
      Threads.pause(PAUSE_MS);
      return isClosed ? List.of() : nextBatch(List.of());
    }
  }

  private List<?> nextBatch(List<?> delivered) {
    String oldest = delivered.isEmpty() ? "" : Script.digest((byte[]) delivered.get(0));
    return (List<?>) script.step(link, List.of(list), "read", oldest, delivered.size());
  }

  private void deliver(byte[] entry) {
    try {
      JSONObject response = Json.envelope(entry);
      Call call = calls.get(response.optString("ref"));
      if (call != null) {
        call.receive(response);
      }
    } catch (JSONException error) {
      Log.CLIENT.warn(
          "skipped an entry of " + list + " that is not a response: " + error.getMessage());
    }
  }
}

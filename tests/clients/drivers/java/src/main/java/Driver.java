// Lets the conformance suite drive the Java library: `Driver call` or `Driver serve`.
import java.io.*;
import java.nio.file.*;
import java.time.*;
import java.util.*;
import org.json.*;
import rmbpeer.*;

public class Driver {
  static RmbClient client;
  static final List<Object> ran = new ArrayList<>();
  static final FakeGateway fake = new FakeGateway(
      (FakeSites.WithFile) (site, command, payload, file) -> note(file == null ? payload.json() : Files.readString(file)));

  static class Flaky extends IOException {}

  public static void main(String[] args) {
    if (args[0].equals("serve")) {
      serve();
    } else {
      new BufferedReader(new InputStreamReader(System.in)).lines().map(Driver::respond).forEach(System.out::println);
    }
  }

  static Payload respond(String line) {
    try {
      return Payload.of(perform(new JSONObject(line)));
    } catch (Exception error) {
      error.printStackTrace();
      return Payload.of(Map.of("error", describe(error)));
    }
  }

  static Map<String, Object> describe(Exception error) {
    if (error instanceof RmbException known) {
      Object uid = known.uid() == null ? JSONObject.NULL : known.uid();
      return Map.of("code", known.code(), "message", known.getMessage(), "may_have_run", known.mayHaveRun(), "uid", uid);
    }
    return Map.of("code", JSONObject.NULL, "message", error.toString(), "may_have_run", JSONObject.NULL);
  }

  static Map<String, Object> perform(JSONObject order) throws Exception {
    return switch (order.getString("op")) {
      case "open" -> {
        client = order.get("url").equals("fake") ? fake.client() : new RmbClient(order.getString("url"));
        yield Map.of();
      }
      case "close" -> {
        Optional.ofNullable(client).ifPresent(RmbClient::close);
        yield Map.of();
      }
      case "call" -> Map.of("result", call(order));
      case "calls" -> Map.of("results", calls(order));
      case "many" -> Map.of("outcomes", many(order).stream().map(Driver::shown).toList());
      case "cancel" -> Map.of("results", cancel(order).stream().map(Driver::shownResult).toList());
      case "where" -> Map.of("rows", client.where(whereOptions(order)).map(Driver::shownRow).toList());
      case "due" -> {
        fake.runScheduled(OffsetDateTime.parse(order.getString("not_before")).toInstant());
        var payloads = List.copyOf(ran);
        ran.clear();
        yield Map.of("ran", payloads);
      }
      case "send" -> Map.of("uid", send(order).uid());
      default -> throw new IllegalArgumentException("unknown op");
    };
  }

  static CallOptions options(JSONObject order) {
    return CallOptions.DEFAULT
        .withTimeout(Duration.ofSeconds(order.getLong("timeout")))
        .withTraceparent(order.optString("traceparent", null))
        .withNeedWorker(order.optBoolean("need_worker"))
        .withFailFast(order.optBoolean("fail_fast"));
  }

  static Object value(String name) {
    return switch (name) {
      case "time" -> OffsetDateTime.of(2030, 1, 2, 10, 0, 0, 0, ZoneOffset.ofHours(1));
      case "integer" -> Long.MAX_VALUE;
      case "half-emoji" -> Map.of("text", "a\ud83d");
      case "long-half-emoji" -> Map.of("text", "a".repeat(5000) + "\ud83d");
      case "oversized" -> new byte[17 << 20];
      default -> throw new IllegalStateException("unknown value");
    };
  }

  static Object payload(JSONObject order) {
    if (order.has("value")) {
      return value(order.getString("value"));
    }
    return order.has("bytes") ? Base64.getDecoder().decode(order.getString("bytes")) : order.opt("json");
  }

  static Object call(JSONObject order) {
    if (order.has("cancel_when")) {
      Thread caller = Thread.currentThread();
      new Thread(() -> {
        awaitFile(order.getString("cancel_when"));
        caller.interrupt();
      }).start();
    }
    try {
      Payload result = client.call(order.getString("site"), order.getString("command"), payload(order), options(order));
      return switch (order.optString("as")) {
        case "text" -> result.text();
        case "bytes" -> Base64.getEncoder().encodeToString(result.bytes());
        default -> result.json();
      };
    } finally {
      if (Thread.interrupted() != order.has("cancel_when")) {
        throw new IllegalStateException("the thread's interrupt flag was not kept");
      }
    }
  }

  static List<Object> calls(JSONObject order) {
    var results = order.getJSONArray("values").toList().stream()
        .map(value -> client.callAsync(order.getString("site"), order.getString("command"), value, options(order)))
        .toList();
    return results.stream().map(result -> result.join().json()).toList();
  }

  static List<Outcome> many(JSONObject order) {
    if (order.get("sites") instanceof String group) {
      return client.callMany(group, order.getString("command"), payload(order), options(order));
    }
    var sites = order.getJSONArray("sites").toList().stream().map(Object::toString).toList();
    return client.callMany(sites, order.getString("command"), payload(order), options(order));
  }

  static Map<String, Object> shown(Outcome outcome) {
    if (outcome.error() != null) {
      return Map.of("site", outcome.site(), "error", describe(outcome.error()));
    }
    return Map.of("site", outcome.site(), "result", outcome.result().json());
  }

  static Receipt send(JSONObject order) {
    var options = SendOptions.DEFAULT
        .withTimeout(Duration.ofSeconds(order.getLong("timeout")))
        .withTraceparent(order.optString("traceparent", null))
        .withReplace(order.optBoolean("replace"))
        .withSupersede(order.optBoolean("supersede"))
        .withFile(order.has("file") ? Path.of(order.getString("file")) : null)
        .withKey(order.optString("key", null))
        .withOrderingKey(order.optString("ordering_key", null));
    if (order.has("not_before")) {
      options = options.withNotBefore(OffsetDateTime.parse(order.getString("not_before")).toInstant());
    }
    if (order.has("keep")) {
      options = options.withKeep(Duration.ofSeconds(order.getLong("keep")));
    }
    return client.send(order.getString("site"), order.getString("command"), payload(order), options);
  }

  static Object note(Object payload) {
    ran.add("counts".equals(payload) ? client.where(WhereOptions.DEFAULT.withStates("delivered")).count() : payload);
    if ("fails".equals(payload)) {
      throw new ServiceException(422, "failed");
    }
    return null;
  }

  static WhereOptions whereOptions(JSONObject order) {
    JSONObject filters = order.getJSONObject("filters");
    var options = WhereOptions.DEFAULT
        .withStates(texts(filters.optJSONArray("states")))
        .withSites(texts(filters.optJSONArray("sites")))
        .withCommand(filters.optString("command", null))
        .withOlderThan(Duration.ofSeconds(filters.optLong("older_than_s")))
        .withTimeout(Duration.ofMillis((long) (1000 * order.getDouble("timeout"))));
    return filters.has("key") ? options.withKey(filters.getString("key")) : options;
  }

  static String[] texts(JSONArray array) {
    return array == null ? new String[0] : array.toList().toArray(String[]::new);
  }

  static Map<String, Object> shownRow(Row row) {
    return Map.of(
        "site", row.site(), "state", row.state(), "since", seconds(row.since()), "why", row.why(), "work", row.work(),
        "key", row.key(), "uid", row.uid(), "command", row.command(), "due", seconds(row.due()));
  }

  static Object seconds(Instant time) {
    return time == null ? JSONObject.NULL : time.getEpochSecond();
  }

  static Map<String, Object> shownResult(CancelResult result) {
    return Map.of(
        "uid", Objects.requireNonNullElse(result.uid(), JSONObject.NULL),
        "site", Objects.requireNonNullElse(result.site(), JSONObject.NULL),
        "outcome", result.outcome(),
        "may_have_run", result.mayHaveRun());
  }

  static List<CancelResult> cancel(JSONObject order) {
    var timeout = Duration.ofSeconds(order.getLong("timeout"));
    if (order.has("uid")) {
      return client.cancel(order.getString("uid"), timeout);
    }
    if (order.optBoolean("in_order")) {
      var options = CancelOptions.DEFAULT.withTimeout(timeout).withInOrder(true);
      return List.of(client.cancelKey(order.getString("site"), order.getString("key"), options));
    }
    return List.of(client.cancelKey(order.getString("site"), order.getString("key"), timeout));
  }

  static void serve() {
    var options = WorkerOptions.DEFAULT
        .withLease(Duration.ofSeconds(Long.parseLong(System.getenv("LEASE_SECONDS"))))
        .withConcurrency(Integer.parseInt(System.getenv("CONCURRENCY")))
        .withRetryTimeouts(System.getenv("RETRY_TIMEOUTS") != null)
        .withRetryOn(Flaky.class)
        .withMaxAttempts(2);
    if (System.getenv("TIMEOUT_SECONDS") != null) {
      options = options.withTimeout(Duration.ofSeconds(Long.parseLong(System.getenv("TIMEOUT_SECONDS"))));
    }
    if (System.getenv("GRACE_SECONDS") != null) {
      options = options.withStopGrace(Duration.ofSeconds(Long.parseLong(System.getenv("GRACE_SECONDS"))));
    }
    var worker = RmbWorker.serve("work", options, Driver::handle);
    Runtime.getRuntime().addShutdownHook(new Thread(() -> {
      worker.close();
      Runtime.getRuntime().halt(0); // instead of the JVM's 143
    }));
  }

  static Object handle(Request request) throws Exception {
    JSONObject job = request.payload().jsonObject();
    System.out.println("job " + job.optString("id"));
    if (job.has("until")) {
      awaitFile(job.getString("until"));
    }
    if (job.has("block")) {
      Thread.sleep((long) (1000 * job.getDouble("block")));
    }
    return switch (job.getString("do")) {
      case "json" -> job.opt("value");
      case "bytes" -> Base64.getDecoder().decode(job.getString("value"));
      case "empty" -> null;
      case "unencodable" -> new Object();
      case "unfinished" -> new java.util.concurrent.CompletableFuture<>();
      case "caller" -> request.caller();
      case "source" -> request.source();
      case "fail" -> throw new ServiceException(job.optInt("code", 422), job.getString("value"));
      case "deadline" -> request.deadline().getEpochSecond();
      case "file" -> {
        System.out.println("file " + job.get("id") + " " + (request.file() == null ? "none" : Files.readString(request.file())));
        yield null;
      }
      case "trace" -> request.traceparent();
      case "value" -> value(job.getString("value"));
      case "hang" -> new java.util.concurrent.CompletableFuture<>().join();
      case "overrun" -> {
        try {
          Thread.sleep(Long.MAX_VALUE);
        } catch (InterruptedException timeout) {
          System.out.println("late " + job.get("id"));
        }
        awaitFile(job.getString("release"));
        yield job.get("value");
      }
      case "signal" -> {
        request.signal().get();
        System.out.println("stopped " + job.optString("id"));
        yield null;
      }
      case "flaky" -> {
        if (request.attempt() < job.getInt("value")) {
          throw new Flaky();
        }
        yield request.attempt();
      }
      case "retry" -> {
        if (request.attempt() == 1) {
          throw new RetryLaterException("not yet", Duration.ofMillis((long) (1000 * job.getDouble("value"))));
        }
        yield request.attempt();
      }
      default -> throw new IOException("crashed", new Exception(job.optString("value")));
    };
  }

  static void awaitFile(String path) {
    while (!Files.exists(Path.of(path))) {
      java.util.concurrent.locks.LockSupport.parkNanos(20_000_000);
    }
  }
}

package rmbpeer;

import static rmbpeer.RmbException.CANCELLED;
import static rmbpeer.RmbException.TIMEOUT;

import java.time.Duration;
import java.util.ArrayList;
import java.util.Collection;
import java.util.LinkedHashMap;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Objects;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Executor;
import java.util.concurrent.SynchronousQueue;
import java.util.concurrent.ThreadPoolExecutor;
import java.util.concurrent.TimeUnit;
import java.util.stream.Stream;
import org.json.JSONObject;

/**
 * Calls commands at other sites. Share one client between all threads.
 *
 * <p>A payload is any value that {@link Payload#of} accepts. A failed request throws {@link
 * RmbException}. Interrupting a waiting thread cancels its request.
 */
public final class RmbClient implements AutoCloseable {
  /** Only the gateway's own timeout errors name the cause, and the silent members of a group. */
  private static final int REPORT_MS_MAX = 10_000;

  /** The speed at which a slow gateway hashes and syncs a file. A timeout grows accordingly. */
  private static final long CHECKED_BYTES_PER_SECOND = 10_000_000;

  private final Set<Call> open = ConcurrentHashMap.newKeySet();
  private final Set<Polling<?>> pollings = ConcurrentHashMap.newKeySet();
  private final Unconfirmed unconfirmed = new Unconfirmed();
  // Runs the application's callbacks, which may block. Idle threads end by themselves.
  private final Executor callbacks =
      new ThreadPoolExecutor(
          0, Integer.MAX_VALUE, 1, TimeUnit.SECONDS, new SynchronousQueue<>(), Threads::daemon);
  private final Transport transport;
  private boolean isClosed;

  /** Uses the URL in the variable RMB_REDIS. */
  public RmbClient() {
    this(System.getenv("RMB_REDIS"));
  }

  /** Takes the URL from {@code rmb-peer app add}. Connects at the first request. */
  public RmbClient(String url) {
    transport = new Sender(new Connector(url));
  }

  RmbClient(Transport transport) {
    this.transport = transport;
  }

  /**
   * A client for tests. It has no network, and gives each call and message to the function at once.
   * For repeated keys, times, cancellations and {@link #where}, use a {@link FakeGateway}.
   */
  public static RmbClient fake(FakeSites sites) {
    return new RmbClient(new FakeTransport(sites));
  }

  public Payload call(String site, String command, Object payload) {
    return call(site, command, payload, CallOptions.DEFAULT);
  }

  /** Calls one site, and waits for the result. */
  public Payload call(String site, String command, Object payload, CallOptions options) {
    requireSite(site);
    return result(await(start(site, command, payload, options)));
  }

  public CompletableFuture<Payload> callAsync(String site, String command, Object payload) {
    return callAsync(site, command, payload, CallOptions.DEFAULT);
  }

  /** Calls one site without waiting. Cancelling the returned future cancels the request. */
  public CompletableFuture<Payload> callAsync(
      String site, String command, Object payload, CallOptions options) {
    requireSite(site);
    Call call = start(site, command, payload, options);
    var result = call.responses.handleAsync((all, error) -> result(await(call)), callbacks);
    result.whenComplete((value, error) -> abandon(call));
    return result;
  }

  public List<Outcome> callMany(Collection<String> sites, String command, Object payload) {
    return callMany(sites, command, payload, CallOptions.DEFAULT);
  }

  /** Calls the sites at once. Returns one outcome for each distinct site, in their order. */
  public List<Outcome> callMany(
      Collection<String> sites, String command, Object payload, CallOptions options) {
    sites.forEach(RmbClient::requireSite);
    Payload encoded = Payload.of(payload);
    var calls = new LinkedHashMap<String, Call>();
    for (String site : new LinkedHashSet<>(sites)) {
      calls.put(site, start(site, command, encoded, options));
    }
    var outcomes = new ArrayList<Outcome>();
    calls.forEach((site, call) -> {
      try {
        outcomes.add(new Outcome(site, result(await(call)), null));
      } catch (RmbException error) {
        outcomes.add(new Outcome(site, null, error));
      }
    });
    return outcomes;
  }

  public List<Outcome> callMany(String group, String command, Object payload) {
    return callMany(group, command, payload, CallOptions.DEFAULT);
  }

  /** Calls a group such as "@shops". Returns one outcome for each member. */
  public List<Outcome> callMany(String group, String command, Object payload, CallOptions options) {
    if (!isGroup(group)) {
      return callMany(List.of(group), command, payload, options);
    }
    var outcomes = new ArrayList<Outcome>();
    for (var response : await(start(group, command, payload, options))) {
      Outcome outcome = Outcome.from(response);
      if (!response.has("member")) {
        outcome.orElseThrow(); // the error concerns the whole group
      }
      outcomes.add(outcome);
    }
    return outcomes;
  }

  public Receipt send(String site, String command, Object payload) {
    return send(site, command, payload, SendOptions.DEFAULT);
  }

  /** Sends a durable one-way message to a site or group. Returns once the gateway has stored it. */
  public Receipt send(String site, String command, Object payload, SendOptions options) {
    var responses = sendRemembered(site, command, payload, options);
    for (var response : responses) {
      RmbException error = Outcome.from(response).error();
      if (error != null) {
        boolean mayHaveRun = error.mayHaveRun() || responses.size() > 1;
        throw new RmbException(error.code(), error.getMessage(), mayHaveRun, error.uid());
      }
    }
    JSONObject receipt = responses.get(0);
    return new Receipt(receipt.getString("uid"), receipt.getString("receipt"));
  }

  public List<CancelResult> cancel(String uid) {
    return cancel(uid, CancelOptions.DEFAULT.timeout);
  }

  /** Cancels the message with a receipt's uid. Returns one result for each of its sites. */
  public List<CancelResult> cancel(String uid, Duration timeout) {
    if (uid.isEmpty()) {
      throw new IllegalArgumentException("cancel needs the uid from a receipt");
    }
    return cancelSent(new JSONObject().put("uid", uid), CancelOptions.DEFAULT.withTimeout(timeout));
  }

  public CancelResult cancelKey(String site, String key) {
    return cancelKey(site, key, CancelOptions.DEFAULT);
  }

  public CancelResult cancelKey(String site, String key, Duration timeout) {
    return cancelKey(site, key, CancelOptions.DEFAULT.withTimeout(timeout));
  }

  /** Cancels the messages to a site that have this key and no outcome yet. */
  public CancelResult cancelKey(String site, String key, CancelOptions options) {
    if (key.isEmpty() || isGroup(site)) {
      throw new IllegalArgumentException("cancelKey needs one site and a key");
    }
    Object nameOrId = site.matches("\\d{1,10}") ? Long.valueOf(site) : site;
    var target = new JSONObject().put("key", key).put("dst", List.of(nameOrId));
    target.put("refs", unconfirmed.refs(key));
    return cancelSent(target, options).get(0);
  }

  public Stream<Row> where() {
    return where(WhereOptions.DEFAULT);
  }

  /**
   * Returns the state of this site's one-way messages, with a row for each message and site. The
   * stream asks for further pages as you read it, so it can throw too. A message that moves on
   * meanwhile can have a second row. No row does not mean that a message has not run.
   */
  public Stream<Row> where(WhereOptions options) {
    requirePositive(options.timeout);
    return Stream.iterate(
            page(options, ""),
            Objects::nonNull,
            last -> last.next() == null ? null : page(options, last.next()))
        .flatMap(page -> page.rows().stream());
  }

  /** Cancels the open calls, deletes the reply list and disconnects. Waits up to two seconds. */
  @Override
  public synchronized void close() {
    if (!isClosed) {
      isClosed = true;
      open.forEach(call -> transport.abandon(call, CANCELLED, "the client is closed"));
      pollings.forEach(polling -> polling.abandon("the client is closed"));
      transport.close();
    }
  }

  /** Deletes the copy in the end, unless a gateway may still take it. */
  private List<JSONObject> sendRemembered(
      String site, String command, Object payload, SendOptions options) {
    String ref = Call.newRef();
    JSONObject fields = options.fields().put("ref", ref);
    String key = fields.optString("key", null);
    boolean isOpen = false;
    unconfirmed.begin(key, ref);
    try {
      return options.file == null
          ? await(start(site, command, payload, fields, options.timeout, 0))
          : sendWithFile(site, command, Payload.of(payload), fields, options);
    } catch (RmbException error) {
      isOpen = error.mayHaveRun();
      throw error;
    } finally {
      unconfirmed.end(key, ref, isOpen);
    }
  }

  private List<JSONObject> sendWithFile(
      String site, String command, Payload payload, JSONObject fields, SendOptions options) {
    long checkSeconds = FileCopy.sizeOf(options.file) / CHECKED_BYTES_PER_SECOND;
    FileCopy copy = transport.handOver(options.file, requirePositive(options.timeout));
    boolean isOpen = false;
    try {
      fields.put("file", copy.path().getFileName().toString());
      Duration timeout = options.timeout.plusSeconds(checkSeconds);
      return await(start(site, command, payload, fields, timeout, 0));
    } catch (RmbException error) {
      isOpen = error.mayHaveRun();
      throw error;
    } finally {
      if (!isOpen) {
        copy.delete();
      }
    }
  }

  private Call start(String site, String command, Object payload, CallOptions options) {
    int graceMs = isGroup(site) || options.explainTimeout ? REPORT_MS_MAX : 0;
    return start(site, command, payload, options.fields(), options.timeout, graceMs);
  }

  private Call start(
      String site, String command, Object payload, JSONObject request, Duration timeout,
      int graceMs) {
    long timeoutMs = requirePositive(timeout).toMillis();
    request.put("cmd", Objects.requireNonNull(command, "command"));
    request.put("dst", site);
    var call = new Call(request, Payload.of(payload), timeout);
    Threads.unlessDone(call.responses, timeoutMs, () -> {
      transport.expireIfUnsent(call);
      String message = "no response to " + command + " at " + site + " in " + timeoutMs + " ms";
      Threads.unlessDone(call.responses, graceMs, () -> transport.abandon(call, TIMEOUT, message));
    });
    submit(call);
    return call;
  }

  private synchronized void submit(Call call) {
    if (isClosed) {
      call.fail(CANCELLED, "the client is closed", false);
      return;
    }
    open.add(call);
    call.responses.whenComplete((responses, error) -> open.remove(call));
    transport.add(call);
  }

  private synchronized void submit(Polling<?> polling, Runnable start) {
    if (isClosed) {
      throw new RmbException(CANCELLED, "the client is closed", false);
    }
    pollings.add(polling);
    polling.results.whenComplete((results, error) -> pollings.remove(polling));
    start.run();
  }

  private List<CancelResult> cancelSent(JSONObject target, CancelOptions options) {
    requirePositive(options.timeout);
    var cancellation = new Cancellation(target, options);
    return poll(cancellation, () -> transport.cancel(cancellation));
  }

  private Query.Page page(WhereOptions options, String after) {
    var query = new Query(options, after);
    return poll(query, () -> transport.where(query));
  }

  private <T> T poll(Polling<T> polling, Runnable start) {
    submit(polling, start);
    return await(polling.results, () -> polling.abandon("the wait was interrupted"));
  }

  private List<JSONObject> await(Call call) {
    return await(call.responses, () -> abandon(call));
  }

  private static <T> T await(CompletableFuture<T> future, Runnable abandon) {
    try {
      return future.get();
    } catch (ExecutionException failure) {
      throw (RuntimeException) failure.getCause().fillInStackTrace(); // shows who called
    } catch (InterruptedException interruption) {
      abandon.run();
      try {
        return await(future, abandon);
      } finally {
        Thread.currentThread().interrupt();
      }
    }
  }

  private void abandon(Call call) {
    transport.abandon(call, CANCELLED, "the call was cancelled");
  }

  private static Payload result(List<JSONObject> responses) {
    return Outcome.from(responses.get(0)).orElseThrow();
  }

  private static boolean isGroup(String site) {
    return site.startsWith("@");
  }

  private static Duration requirePositive(Duration timeout) {
    if (timeout.toMillis() <= 0) {
      throw new IllegalArgumentException("the timeout must be positive");
    }
    return timeout;
  }

  private static void requireSite(String site) {
    if (isGroup(site)) {
      throw new IllegalArgumentException(site + " is a group: pass it alone to callMany");
    }
  }
}

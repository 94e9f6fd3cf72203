package rmbpeer;

import static java.nio.charset.StandardCharsets.UTF_8;
import static rmbpeer.RmbException.TIMEOUT;
import static rmbpeer.RmbException.UNAVAILABLE;

import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Deque;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.UUID;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentLinkedDeque;
import java.util.concurrent.ScheduledThreadPoolExecutor;
import java.util.concurrent.ThreadPoolExecutor;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.stream.Stream;
import org.json.JSONObject;
import redis.clients.jedis.Protocol.Command;
import redis.clients.jedis.exceptions.JedisDataException;
import redis.clients.jedis.exceptions.JedisException;

/** Pushes a client's requests in order, each at most once, and withdraws them. One thread. */
final class Sender implements Transport {
  private static final String REQUESTS = "msgbus.system.local";
  private static final List<String> IN_FAILOVER =
      List.of("READONLY", "MASTERDOWN", "LOADING", "NOREPLICAS");
  private static final int BATCH_MAX = 64;
  private static final int FIRST_POLL_MS = 5;
  private static final int PAUSE_MS = 200;
  private static final int CLEANUP_WAIT_MS = 2000;
  private static final int UID_POLL_MS = 50;
  private static final int UID_POLLS_MAX = 20;

  // Once the client is closed, all calls have ended, and a late task has nothing to do.
  private final ScheduledThreadPoolExecutor thread =
      new ScheduledThreadPoolExecutor(1, Threads::daemon, new ThreadPoolExecutor.DiscardPolicy());
  private final Deque<Call> unsent = new ConcurrentLinkedDeque<>();
  private final AtomicBoolean isScheduled = new AtomicBoolean();
  private final Link link;
  private final Script script = new Script();
  private final Receiver receiver;
  private volatile String obstacle;
  private boolean hasPushed;

  Sender(Connector connector) {
    this.link = new Link(connector);
    this.receiver = new Receiver(connector, script);
  }

  @Override
  public void add(Call call) {
    call.request.put("ret", receiver.list);
    enqueue(call);
  }

  @Override
  public void cancel(Cancellation cancellation) {
    Runnable follow = () -> follow(cancellation, FIRST_POLL_MS);
    if (!cancellation.options.inOrder) {
      thread.execute(follow);
      return;
    }
    Call call = cancellation.asRequest();
    Threads.unlessDone(call.responses, cancellation.options.timeout.toMillis(), () -> {
      expireIfUnsent(call);
      abandon(call, TIMEOUT, "Redis has not confirmed the cancellation in time");
    });
    cancellation.results.whenComplete(
        (results, error) -> call.failIfUnsent(RmbException.CANCELLED, "its wait has ended"));
    call.responses.whenComplete((none, error) -> {
      if (error == null) {
        thread.execute(follow);
      } else {
        cancellation.results.completeExceptionally(error);
      }
    });
    enqueue(call);
  }

  @Override
  public void where(Query query) {
    thread.execute(() -> follow(query, FIRST_POLL_MS));
  }

  @Override
  public FileCopy handOver(Path file, Duration timeout) {
    Path directory = new FilesOut(link, thread).directory(timeout);
    var copy = new FileCopy(directory.resolve(UUID.randomUUID().toString()));
    copy.write(file, () -> thread.isShutdown() || Thread.currentThread().isInterrupted());
    return copy;
  }

  @Override
  public void expireIfUnsent(Call call) {
    String reason = Objects.requireNonNullElse(obstacle, "no reply within the timeout");
    call.failIfUnsent(UNAVAILABLE, "cannot reach the gateway's Redis; is it running? " + reason);
  }

  /** Ends a call within two seconds, and takes its request back if possible. */
  @Override
  public void abandon(Call call, int code, String message) {
    call.failIfUnsent(code, message);
    if (!call.responses.isDone()) {
      Threads.unlessDone(call.responses, CLEANUP_WAIT_MS, () -> call.fail(code, message, true));
      thread.execute(() -> {
        boolean isWithdrawn = withdraw(call, code);
        if (isWithdrawn || code != TIMEOUT || call.isDurable) {
          call.fail(code, message, !isWithdrawn);
        } else {
          timeOutWithUid(call, message, UID_POLLS_MAX);
        }
      });
    }
  }

  @Override
  public void close() {
    receiver.close();
    var cleanup = CompletableFuture.runAsync(this::deleteReplyList, thread);
    thread.shutdown();
    cleanup.completeOnTimeout(null, CLEANUP_WAIT_MS, TimeUnit.MILLISECONDS).join();
  }

  private void enqueue(Call call) {
    unsent.add(call);
    schedule(0);
  }

  private void follow(Polling<?> polling, int pauseMs) {
    if (polling.results.isDone()) {
      return;
    }
    try {
      polling.advance(link, script);
      Runnable again = () -> follow(polling, Math.min(2 * pauseMs, PAUSE_MS));
      thread.schedule(again, pauseMs, TimeUnit.MILLISECONDS);
    } catch (RuntimeException error) {
      polling.results.completeExceptionally(error);
    }
  }

  private void schedule(int delayMs) {
    if (!unsent.isEmpty() && isScheduled.compareAndSet(false, true)) {
      thread.schedule(this::flush, delayMs, TimeUnit.MILLISECONDS);
    }
  }

  private void flush() {
    try {
      while (!unsent.isEmpty() && unsent.peek().responses.isDone()) {
        unsent.remove();
      }
      if (!unsent.isEmpty()) {
        // This also finds a broken connection while it is still safe to try again.
        long now = (Long) script.step(link, List.of(receiver.list), "clock");
        obstacle = null;
        push(takeBatch(now));
      }
    } catch (RmbException error) {
      unsent.forEach(call -> call.failIfUnsent(error.code(), error.getMessage()));
    } catch (RuntimeException error) {
      obstacle = String.valueOf(error.getMessage());
    } finally {
      isScheduled.set(false);
      schedule(obstacle == null ? 0 : PAUSE_MS);
    }
  }

  private List<Call> takeBatch(long now) {
    var batch = new ArrayList<Call>();
    while (!unsent.isEmpty() && batch.size() < BATCH_MAX) {
      Call call = unsent.remove();
      if (call.beginPush(now)) {
        batch.add(call);
      }
    }
    return batch;
  }

  private void push(List<Call> batch) {
    if (batch.isEmpty()) {
      return;
    }
    hasPushed = true;
    batch.forEach(receiver::expect);
    var words = Stream.concat(Stream.of(REQUESTS), batch.stream().map(Call::entry));
    boolean isStored = false;
    try {
      link.once(Command.LPUSH, words.toArray());
      isStored = true;
      link.awaitReplicas();
      batch.forEach(Call::confirmPush);
    } catch (JedisException error) {
      if (!isStored && IN_FAILOVER.stream().anyMatch(code -> Link.hasCode(error, code))) {
        putBack(batch);
        throw error;
      }
      boolean mayHaveRun = isStored || !(error instanceof JedisDataException);
      String what = mayHaveRun ? "the request is unconfirmed: " : "Redis rejected the request: ";
      batch.forEach(call -> call.fail(UNAVAILABLE, what + error.getMessage(), mayHaveRun));
    }
  }

  private void putBack(List<Call> batch) {
    batch.forEach(Call::undoPush);
    for (int index = batch.size() - 1; index >= 0; index--) {
      unsent.addFirst(batch.get(index));
    }
  }

  /** Returns whether the request was removed before the gateway took it. */
  private boolean withdraw(Call call, int code) {
    if (call.entry() == null) {
      return true;
    }
    if (obstacle != null) {
      return false; // each attempt to connect could delay new calls by seconds
    }
    try {
      if (link.run(Command.LREM, REQUESTS, -1, call.entry()).equals(1L)) {
        return true;
      }
      if (code == RmbException.CANCELLED && !call.isDurable) {
        var cancellation = new JSONObject(Map.of("ref", call.ref, "ret", receiver.list));
        link.run(Command.LPUSH, Cancellation.LIST, cancellation);
      }
    } catch (JedisException error) {
      Log.CLIENT.warn("cannot withdraw a request, so it may still run: " + error.getMessage());
    }
    return false;
  }

  /** Only the gateway knows the uid. It answers 0 until it has looked. */
  private void timeOutWithUid(Call call, String message, int pollsLeft) {
    Object answer = null;
    try {
      if (obstacle == null && !call.responses.isDone()) {
        answer = script.step(link, List.of(receiver.list), "uid", call.ref);
      }
    } catch (JedisException | RmbException error) {
      Log.CLIENT.debug("cannot ask for the uid of a call: " + error.getMessage());
    }
    if (answer instanceof Long && pollsLeft > 0) {
      Runnable again = () -> timeOutWithUid(call, message, pollsLeft - 1);
      thread.schedule(again, UID_POLL_MS, TimeUnit.MILLISECONDS);
      return;
    }
    String uid = answer instanceof byte[] text && text.length > 0 ? new String(text, UTF_8) : null;
    call.responses.completeExceptionally(new RmbException(TIMEOUT, message, true, uid));
  }

  private void deleteReplyList() {
    try (link) {
      if (hasPushed) {
        link.run(Command.DEL, receiver.list);
      }
    } catch (JedisException error) {
      Log.CLIENT.debug("the reply list is left to expire: " + error.getMessage());
    }
  }
}

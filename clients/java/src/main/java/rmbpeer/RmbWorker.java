package rmbpeer;

import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.UUID;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.TimeUnit;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;
import redis.clients.jedis.exceptions.JedisException;

/** Serves a command under a lease. Its threads keep the JVM running until it is closed. */
public final class RmbWorker implements AutoCloseable {
  private static final Logger LOG = LoggerFactory.getLogger(RmbWorker.class);

  private final Map<Slot, Thread> slots = new LinkedHashMap<>();
  private final Script script = new Script();
  private final CompletableFuture<Void> ended = new CompletableFuture<>();
  private final CountDownLatch running;
  private final List<String> leases;
  private final long seconds;
  private final Link link;
  private volatile String failure;

  private RmbWorker(String command, WorkerOptions options, Handler handler) {
    var connector = new Connector(options.url == null ? System.getenv("RMB_REDIS") : options.url);
    link = new Link(connector);
    seconds = options.leaseSeconds;
    running = new CountDownLatch(options.concurrency);
    var name = UUID.randomUUID();
    for (int number = 1; number <= options.concurrency; number++) {
      var slot = new Slot(name + ":" + number, command, seconds, new Link(connector), script);
      slots.put(slot, new Thread(() -> run(slot, handler), "rmb-" + command + "-" + number));
    }
    leases = slots.keySet().stream().map(slot -> slot.lease).toList();
  }

  public static RmbWorker serve(String command, Handler handler) {
    return serve(command, WorkerOptions.DEFAULT, handler);
  }

  /**
   * Starts to serve in the background. While Redis is unreachable, the worker waits for it.
   *
   * @throws RmbException if Redis rejects the login, or the gateway is too old
   */
  public static RmbWorker serve(String command, WorkerOptions options, Handler handler) {
    if (command.isEmpty() || command.startsWith("system.")) {
      throw new IllegalArgumentException("a command must not be empty or begin with `system.`");
    }
    var worker = new RmbWorker(command, options, Objects.requireNonNull(handler, "handler"));
    worker.start();
    return worker;
  }

  /**
   * Takes no more requests, and waits until the running ones have their responses. Called from a
   * handler, it does not wait.
   *
   * @throws RmbException if Redis did not take a response within 20 seconds
   */
  @Override
  public void close() {
    slots.keySet().forEach(Slot::stop);
    if (!slots.containsValue(Thread.currentThread())) {
      ended.join();
    }
    if (failure != null) {
      throw new RmbException(RmbException.UNAVAILABLE, failure, true);
    }
  }

  private void start() {
    try {
      renew();
    } catch (JedisException error) {
      LOG.debug("waiting for the gateway: {}", error.getMessage()); // the slots warn
    } catch (RmbException error) {
      link.close();
      throw error;
    }
    slots.values().forEach(Thread::start);
    var keeper = new Thread(this::keepLeases, "rmb-leases");
    keeper.setDaemon(false);
    keeper.start();
  }

  private void run(Slot slot, Handler handler) {
    try {
      slot.run(handler);
    } catch (RuntimeException | Error error) {
      fail(error);
    } finally {
      running.countDown();
    }
  }

  /** The slots share a heartbeat, so a failed slot's request is retried only once all stop. */
  private void fail(Throwable error) {
    failure = "the worker stops with an unfinished request, which may run again: " + error;
    slots.keySet().forEach(Slot::stop);
    LOG.error(failure);
  }

  private void keepLeases() {
    try (link) {
      long intervalMs = seconds * 1000 / 3;
      long waitMs = intervalMs;
      while (!running.await(waitMs, TimeUnit.MILLISECONDS)) {
        waitMs = renewIfNeeded() ? intervalMs : Math.min(intervalMs, 1000);
      }
      if (failure == null) {
        script.step(link, leases, "leave");
      }
    } catch (JedisException | RmbException error) {
      LOG.debug("the lease is left to expire: {}", error.getMessage());
    } catch (InterruptedException error) {
      fail(error);
    } finally {
      ended.complete(null);
    }
  }

  private boolean renewIfNeeded() {
    boolean isNeeded = false;
    for (Slot slot : slots.keySet()) {
      isNeeded |= slot.needsRenewal();
    }
    try {
      if (isNeeded) {
        renew();
      }
      return true;
    } catch (JedisException | RmbException error) {
      LOG.warn("cannot renew the lease, trying again: {}", error.getMessage());
      return false;
    }
  }

  private void renew() {
    script.step(link, leases.subList(0, 1), "renew", seconds);
  }
}

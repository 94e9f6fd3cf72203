package rmbpeer;

import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.UUID;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.TimeUnit;
import redis.clients.jedis.exceptions.JedisException;

/** Serves a command under a lease. Its threads keep the JVM running until it is closed. */
public final class RmbWorker implements AutoCloseable {
  private final Map<Slot, Thread> slots = new LinkedHashMap<>();
  private final Script script;
  private final CompletableFuture<Void> ended = new CompletableFuture<>();
  private final CountDownLatch running;
  private final List<String> leases;
  private final Watch watch;
  private final Link link;
  private volatile String failure;

  private RmbWorker(String command, WorkerOptions options, Handler handler) {
    var connector = new Connector(options.url == null ? System.getenv("RMB_REDIS") : options.url);
    link = new Link(connector);
    script = new Script(options.leaseSeconds);
    watch = new Watch(link, script, options.leaseSeconds);
    running = new CountDownLatch(options.concurrency);
    var name = UUID.randomUUID();
    for (int number = 1; number <= options.concurrency; number++) {
      var slot = new Slot(name + ":" + number, command, options, new Link(connector), script);
      var thread = new Thread(() -> slot.run(handler, watch), "rmb-" + command + "-" + number);
      if (options.timeout != null) { // not by default: the threads that a handler starts inherit it
        thread.setDaemon(true);
      }
      slots.put(slot, thread);
      slot.ended.whenComplete((nothing, error) -> slotEnded(error));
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
   * Takes no more requests, and waits until the running ones have their responses. For the limit,
   * see {@link WorkerOptions#withStopGrace}. Called from a handler, it does not wait.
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
      watch.begin(leases);
    } catch (JedisException error) {
      Log.WORKER.debug("waiting for the gateway: " + error.getMessage()); // the slots warn
    } catch (RmbException error) {
      link.close();
      throw error;
    }
    slots.values().forEach(Thread::start);
    var keeper = new Thread(this::keepLeases, "rmb-leases");
    keeper.setDaemon(false);
    keeper.start();
  }

  private void slotEnded(Throwable error) {
    if (error != null) {
      fail(error);
    }
    running.countDown();
  }

  /** The slots share a heartbeat, so a failed slot's request is retried only once all stop. */
  private void fail(Throwable error) {
    failure = "the worker stops with an unfinished request, which may run again: " + error;
    slots.keySet().forEach(Slot::stop);
    Log.WORKER.error(failure, null);
  }

  private void keepLeases() {
    try (link) {
      while (!running.await(watch.tickMs, TimeUnit.MILLISECONDS)) {
        watch.tick(slots.keySet());
      }
      if (failure == null) {
        script.step(link, leases, "leave");
      }
    } catch (JedisException | RmbException error) {
      Log.WORKER.debug("the lease is left to expire: " + error.getMessage());
    } catch (InterruptedException error) {
      fail(error);
    } finally {
      ended.complete(null);
    }
  }
}

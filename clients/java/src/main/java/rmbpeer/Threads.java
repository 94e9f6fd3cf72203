package rmbpeer;

import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.LockSupport;

/** Background threads and timers. */
final class Threads {
  private Threads() {}

  static Thread daemon(Runnable task) {
    var thread = new Thread(task, "rmb-client");
    thread.setDaemon(true);
    return thread;
  }

  static void start(Runnable task) {
    daemon(task).start();
  }

  /** Runs a quick action after a delay, unless the future has completed by then. */
  static void unlessDone(CompletableFuture<?> future, long delayMs, Runnable action) {
    future
        .handle((result, error) -> true)
        .completeOnTimeout(false, delayMs, TimeUnit.MILLISECONDS)
        .thenAccept(isDone -> {
          if (!isDone) {
            action.run();
          }
        });
  }

  /** Pauses one of the library's threads. They stop by a flag, so an interrupt is dropped. */
  static void pause(long ms) {
    Thread.interrupted();
    LockSupport.parkNanos(TimeUnit.MILLISECONDS.toNanos(ms));
  }
}

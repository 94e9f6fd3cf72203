package rmbpeer;

import java.nio.file.Path;
import java.time.Duration;

/** Where a client's calls go: to Redis, or in a test to a fake. */
interface Transport {
  void add(Call call);

  void cancel(Cancellation cancellation);

  void where(Query query);

  /** Copies the file of a message to where it is taken from. */
  FileCopy handOver(Path file, Duration timeout);

  default void expireIfUnsent(Call call) {}

  default void abandon(Call call, int code, String message) {
    call.fail(code, message, true);
  }

  default void close() {}
}

package rmbpeer;

import static java.nio.charset.StandardCharsets.UTF_8;
import static rmbpeer.FileCopy.notSent;

import java.nio.file.Path;
import java.time.Duration;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import redis.clients.jedis.Protocol.Command;
import redis.clients.jedis.exceptions.JedisException;

/** Asks for the directory in which the gateway takes files. Only {@code thread} uses the link. */
record FilesOut(Link link, ExecutorService thread) {
  private static final String KEY = "rmb:files-out";
  private static final int PAUSE_MS = 200;
  /** A new gateway names its directory just after its Redis has started. */
  private static final int FIRST_START_MS = 3000;
  private static final String NO_FILES =
      "no gateway that takes files has run on this Redis: start it, or upgrade it to 0.11.0."
          + " With your own Redis, or as root in a home directory, also set `files`";
  private static final String NO_RIGHT = "this Redis user may not read " + KEY
      + ": upgrade the gateway to 0.11.0, or allow the user that key";

  /** Waits for a restarting gateway. */
  Path directory(Duration timeout) {
    long endNanos = System.nanoTime() + timeout.toNanos();
    RmbException failure = unreachable("no reply within the timeout");
    try {
      for (int emptyMs = 0; !thread.isShutdown(); Thread.sleep(PAUSE_MS)) {
        long leftNanos = endNanos - System.nanoTime();
        if (leftNanos <= 0 || emptyMs > FIRST_START_MS) {
          throw failure;
        }
        try {
          var reply = thread.submit(() -> link.run(Command.GET, KEY));
          if (reply.get(leftNanos, TimeUnit.NANOSECONDS) instanceof byte[] directory) {
            return Path.of(new String(directory, UTF_8));
          }
          failure = notSent(RmbException.GATEWAY_TOO_OLD, NO_FILES);
          emptyMs += PAUSE_MS;
        } catch (ExecutionException error) {
          failure = unlessPermanent(error.getCause());
        }
      }
    } catch (TimeoutException error) {
      throw failure;
    } catch (InterruptedException interruption) {
      Thread.currentThread().interrupt();
    }
    throw notSent(RmbException.CANCELLED, "it was cancelled, or the client is closed");
  }

  private static RmbException unlessPermanent(Throwable error) {
    if (error instanceof RmbException known) {
      throw known;
    }
    if (error instanceof JedisException reply && Link.hasCode(reply, "NOPERM")) {
      throw notSent(403, NO_RIGHT);
    }
    return unreachable(error.getMessage());
  }

  private static RmbException unreachable(String reason) {
    String question = "cannot reach the gateway's Redis; is it running? ";
    return notSent(RmbException.UNAVAILABLE, question + reason);
  }
}

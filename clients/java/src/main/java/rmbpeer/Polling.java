package rmbpeer;

import java.time.Duration;
import java.util.concurrent.CompletableFuture;
import redis.clients.jedis.Protocol.Command;
import redis.clients.jedis.exceptions.JedisException;

/** A request whose responses have no {@code ref}, so that it polls a list of its own. */
abstract class Polling<T> {
  /** The results, or an RmbException. */
  final CompletableFuture<T> results = new CompletableFuture<>();
  final String list = Receiver.newList();

  private final long deadlineNanos;

  Polling(Duration timeout) {
    deadlineNanos = System.nanoTime() + timeout.toNanos();
  }

  /** Does the next step. The sender's thread repeats this until there are results, or it throws. */
  abstract void advance(Link link, Script script);

  /** Ends the wait. */
  abstract void abandon(String message);

  void deleteList(Link link) {
    try {
      link.run(Command.DEL, list);
    } catch (JedisException error) {
      Log.CLIENT.debug("the list " + list + " is left to expire: " + error.getMessage());
    }
  }

  boolean isLate() {
    return System.nanoTime() - deadlineNanos >= 0;
  }

  static RmbException unavailable(JedisException error, boolean mayHaveRun) {
    String message = "cannot use the gateway's Redis; is it running? " + error.getMessage();
    return new RmbException(RmbException.UNAVAILABLE, message, mayHaveRun);
  }
}

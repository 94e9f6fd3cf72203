package rmbpeer;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.util.Arrays;
import redis.clients.jedis.Connection;
import redis.clients.jedis.Protocol.Command;
import redis.clients.jedis.exceptions.JedisConnectionException;
import redis.clients.jedis.exceptions.JedisDataException;
import redis.clients.jedis.exceptions.JedisException;
import redis.clients.jedis.exceptions.JedisNoScriptException;
import redis.clients.jedis.util.IOUtils;

/** One thread's connection to Redis. It opens at the first command, and again after a failure. */
final class Link implements AutoCloseable {
  private static final int REPLICAS_WAIT_MS = 2000;

  final int replicas;
  private final Connector connector;
  private volatile Connection connection;
  private volatile boolean isClosed;

  Link(Connector connector) {
    this.connector = connector;
    this.replicas = connector.url.replicas;
  }

  /** Sends a command at most once. Returns bytes, a Long, a list of those, or null. */
  Object once(Command command, Object... arguments) {
    Connection current = connection;
    if (current == null) {
      if (isClosed) {
        throw new JedisConnectionException("the connection is closed");
      }
      current = connector.connect();
      connection = current;
    }
    try {
      byte[][] encoded = Arrays.stream(arguments).map(Link::encode).toArray(byte[][]::new);
      current.sendCommand(command, encoded);
      return current.getOne();
    } catch (JedisException error) {
      if (!(error instanceof JedisNoScriptException || hasCode(error, "OOM"))) {
        disconnect(); // the primary may have changed
      }
      throw error;
    }
  }

  /** Sends a command that is safe to repeat. An idle connection may have broken unnoticed. */
  Object run(Command command, Object... arguments) {
    boolean wasOpen = connection != null;
    try {
      return once(command, arguments);
    } catch (JedisConnectionException error) {
      if (!wasOpen) {
        throw error;
      }
      return once(command, arguments);
    }
  }

  /** Waits until the URL's replicas have this connection's writes. */
  void awaitReplicas() {
    long count = replicas == 0 ? 0 : (Long) once(Command.WAIT, replicas, REPLICAS_WAIT_MS);
    if (count < replicas) {
      disconnect(); // the replicas may follow a new primary
      throw new JedisException("only " + count + " of " + replicas + " replicas have confirmed");
    }
  }

  /** Ends the link for good. Another thread may call this to end a blocking command. */
  @Override
  public void close() {
    isClosed = true;
    disconnect();
  }

  /** Drops the connection. The next command opens a new one. */
  private void disconnect() {
    Connection current = connection;
    connection = null;
    IOUtils.closeQuietly(current);
  }

  /** Whether Redis replied with this error code. */
  static boolean hasCode(JedisException error, String code) {
    return error instanceof JedisDataException && error.getMessage().startsWith(code + " ");
  }

  private static byte[] encode(Object argument) {
    return argument instanceof byte[] bytes ? bytes : argument.toString().getBytes(UTF_8);
  }
}

package rmbpeer;

import java.io.IOException;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.net.Socket;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.function.Consumer;
import redis.clients.jedis.ClientSetInfoConfig;
import redis.clients.jedis.Connection;
import redis.clients.jedis.ConnectionFactory;
import redis.clients.jedis.DefaultJedisClientConfig;
import redis.clients.jedis.JedisClientConfig;
import redis.clients.jedis.JedisPooled;
import redis.clients.jedis.exceptions.JedisConnectionException;
import redis.clients.jedis.util.IOUtils;

/** Opens connections to the primary that a URL names. */
public final class Connector {
  private static final int SENTINEL_TIMEOUT_MS = 2000;

  final RedisUrl url;
  private final Tls tls;
  private final Sentinels sentinels;
  private final Set<Socket> toPrimary = ConcurrentHashMap.newKeySet(); // only with Sentinels

  Connector(String text) {
    Json.requireOriginal();
    url = RedisUrl.parse(text);
    tls = Tls.of(url);
    sentinels = new Sentinels(url, this::connectToSentinel, this::leavePrimary);
  }

  /** A pool for the plain Redis API. Commands fail after 8 s of silence, so block for less. */
  public static JedisPooled pool(String url) {
    return new JedisPooled(factory(url));
  }

  /** The connections of {@link #pool}, for Jedis 8, which has no {@code JedisPooled}. */
  public static ConnectionFactory factory(String url) {
    var connector = new Connector(url);
    return new ConnectionFactory(() -> connector.openPrimary(socket -> {}), connector.login());
  }

  Connection connect() {
    var isFirst = new AtomicBoolean(true);
    return new Connection(() -> {
      if (!isFirst.getAndSet(false)) { // Jedis replaces a closed socket without logging in again
        throw new JedisConnectionException("the connection is closed");
      }
      return openPrimary(this::closeWithPrimary);
    }, login());
  }

  private JedisClientConfig login() {
    return config(url.user, url.password, url.database);
  }

  private static JedisClientConfig config(String user, String password, int database) {
    return DefaultJedisClientConfig.builder()
        .user(user)
        .password(password)
        .database(database)
        .blockingSocketTimeoutMillis(Silence.LIMIT_MS)
        .clientSetInfoConfig(ClientSetInfoConfig.DISABLED)
        .build();
  }

  private Socket openPrimary(Consumer<Socket> onOpen) {
    if (url.primaryName != null) {
      var primary = sentinels.primary();
      Socket socket = dial(primary, SENTINEL_TIMEOUT_MS); // the next attempt may find a new one
      onOpen.accept(socket);
      return prepare(socket, primary, Silence.LIMIT_MS);
    }
    if (url.socketPath == null) {
      return open(url.servers.get(0), Silence.LIMIT_MS);
    }
    try {
      return new UnixSocket(url.socketPath);
    } catch (IOException error) {
      throw new JedisConnectionException("cannot connect to the Unix socket: " + error, error);
    }
  }

  private void closeWithPrimary(Socket socket) {
    toPrimary.removeIf(Socket::isClosed);
    toPrimary.add(socket);
  }

  private void leavePrimary() {
    toPrimary.forEach(IOUtils::closeQuietly);
  }

  private Connection connectToSentinel(InetSocketAddress server) {
    String user = url.parameters.get("sentinel_username");
    var login = config(user, url.parameters.get("sentinel_password"), 0);
    return new Connection(() -> open(server, SENTINEL_TIMEOUT_MS), login);
  }

  private Socket open(InetSocketAddress server, int timeoutMs) {
    return prepare(dial(server, timeoutMs), server, timeoutMs);
  }

  /** Tries each address of the server's name for an equal part of the timeout. */
  private static Socket dial(InetSocketAddress server, int timeoutMs) {
    IOException failure = null;
    InetAddress[] addresses = addressesOf(server);
    for (InetAddress address : addresses) {
      Socket socket = Silence.tcpSocket();
      try {
        var place = new InetSocketAddress(address, server.getPort());
        socket.connect(place, timeoutMs / addresses.length);
        return socket;
      } catch (IOException error) {
        IOUtils.closeQuietly(socket);
        failure = error;
      }
    }
    throw cannotConnect(failure);
  }

  private static InetAddress[] addressesOf(InetSocketAddress server) {
    try {
      return InetAddress.getAllByName(server.getHostString());
    } catch (IOException error) {
      throw cannotConnect(error);
    }
  }

  private Socket prepare(Socket socket, InetSocketAddress server, int timeoutMs) {
    try {
      // The wait for the reply begins while this buffer drains, so it is small.
      socket.setSendBufferSize(2 * Silence.PIECE_BYTES);
      socket.setTcpNoDelay(true);
      socket.setSoLinger(true, 0); // closing discards what is unsent
      socket.setSoTimeout(timeoutMs);
      KeepAlive.enable(socket);
      return tls == null ? socket : tls.wrap(socket, server);
    } catch (IOException error) {
      IOUtils.closeQuietly(socket);
      throw cannotConnect(error);
    }
  }

  private static JedisConnectionException cannotConnect(IOException error) {
    return new JedisConnectionException("cannot connect: " + error, error);
  }
}

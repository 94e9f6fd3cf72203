package rmbpeer;

import java.io.IOException;
import java.net.InetSocketAddress;
import java.net.Socket;
import java.util.ArrayList;
import java.util.List;
import redis.clients.jedis.ClientSetInfoConfig;
import redis.clients.jedis.Connection;
import redis.clients.jedis.ConnectionFactory;
import redis.clients.jedis.DefaultJedisClientConfig;
import redis.clients.jedis.JedisClientConfig;
import redis.clients.jedis.JedisPooled;
import redis.clients.jedis.Protocol.Command;
import redis.clients.jedis.exceptions.JedisAccessControlException;
import redis.clients.jedis.exceptions.JedisConnectionException;
import redis.clients.jedis.exceptions.JedisException;
import redis.clients.jedis.util.IOUtils;

/** Opens connections to the primary that a URL names. */
public final class Connector {
  private static final int SENTINEL_TIMEOUT_MS = 2000;

  final RedisUrl url;
  private final Tls tls;

  Connector(String text) {
    Json.requireOriginal();
    url = RedisUrl.parse(text);
    tls = Tls.of(url);
  }

  /** A pool for the plain Redis API. Commands fail after 8 s of silence, so block for less. */
  public static JedisPooled pool(String url) {
    var connector = new Connector(url);
    return new JedisPooled(new ConnectionFactory(connector::openPrimary, connector.login()));
  }

  Connection connect() {
    return new Connection(this::openPrimary, login());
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

  private Socket openPrimary() {
    if (url.socketPath == null) {
      return open(url.primaryName == null ? url.servers.get(0) : askSentinels(), Silence.LIMIT_MS);
    }
    try {
      return new UnixSocket(url.socketPath);
    } catch (IOException error) {
      throw new JedisConnectionException("cannot connect to the Unix socket: " + error, error);
    }
  }

  private InetSocketAddress askSentinels() {
    String user = url.parameters.get("sentinel_username");
    var login = config(user, url.parameters.get("sentinel_password"), 0);
    var reasons = new ArrayList<String>();
    boolean isDenied = false;
    for (var server : url.servers) {
      try (var sentinel = new Connection(() -> open(server, SENTINEL_TIMEOUT_MS), login)) {
        sentinel.sendCommand(Command.SENTINEL, "get-master-addr-by-name", url.primaryName);
        List<String> found = sentinel.getMultiBulkReply();
        if (found != null) {
          return InetSocketAddress.createUnresolved(found.get(0), Integer.parseInt(found.get(1)));
        }
        reasons.add("the name in the URL is unknown");
      } catch (JedisException error) {
        reasons.add(error.getMessage());
        isDenied |= error instanceof JedisAccessControlException;
      }
    }
    String message = "no Sentinel names the primary: " + String.join("; ", reasons);
    throw isDenied ? new JedisAccessControlException(message) : new JedisException(message);
  }

  private Socket open(InetSocketAddress server, int timeoutMs) {
    Socket socket = Silence.tcpSocket();
    try {
      // The wait for the reply begins while this buffer drains, so it is small.
      socket.setSendBufferSize(2 * Silence.PIECE_BYTES);
      socket.setTcpNoDelay(true);
      socket.setSoLinger(true, 0); // closing discards what is unsent
      socket.setSoTimeout(timeoutMs);
      socket.connect(new InetSocketAddress(server.getHostString(), server.getPort()), timeoutMs);
      return tls == null ? socket : tls.wrap(socket, server);
    } catch (IOException error) {
      IOUtils.closeQuietly(socket);
      throw new JedisConnectionException("cannot connect: " + error, error);
    }
  }
}

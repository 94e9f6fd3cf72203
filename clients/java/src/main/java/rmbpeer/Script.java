package rmbpeer;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.security.MessageDigest;
import java.security.NoSuchAlgorithmException;
import java.util.ArrayList;
import java.util.HexFormat;
import java.util.List;
import java.util.Objects;
import redis.clients.jedis.Protocol.Command;
import redis.clients.jedis.exceptions.JedisAccessControlException;
import redis.clients.jedis.exceptions.JedisException;
import redis.clients.jedis.exceptions.JedisNoScriptException;

/** The script that the gateway provides. Each of its steps is safe to repeat. */
final class Script {
  private volatile Object loadedSha;

  /**
   * Runs a step.
   *
   * @throws JedisException if waiting may help
   * @throws RmbException if the login is rejected or the gateway is too old
   */
  Object step(Link link, List<String> keys, Object... arguments) {
    try {
      return loadAndRun(link, keys, arguments);
    } catch (JedisAccessControlException error) {
      String advice = "Redis rejects the login; use the URL from `rmb-peer app add`: ";
      throw new RmbException(RmbException.UNAVAILABLE, advice + error.getMessage(), false);
    } catch (JedisException error) {
      loadedSha = null;
      throw error;
    }
  }

  /** How a step refers to a list entry without sending it back. */
  static String digest(byte[] entry) {
    try {
      return HexFormat.of().formatHex(MessageDigest.getInstance("SHA-1").digest(entry));
    } catch (NoSuchAlgorithmException error) {
      throw new IllegalStateException("every Java platform must have SHA-1", error);
    }
  }

  private Object loadAndRun(Link link, List<String> keys, Object[] arguments) {
    var words = new ArrayList<Object>();
    words.add(Objects.requireNonNullElseGet(loadedSha, () -> load(link)));
    words.add(keys.size());
    words.addAll(keys);
    words.addAll(List.of(arguments));
    try {
      return link.run(Command.EVALSHA, words.toArray());
    } catch (JedisNoScriptException error) {
      words.set(0, load(link));
      return link.run(Command.EVALSHA, words.toArray());
    }
  }

  private Object load(Link link) {
    byte[] source = (byte[]) link.run(Command.GET, "rmb:worker-script");
    if (source == null) {
      throw new JedisException("no gateway has started on this Redis database");
    }
    String firstLine = new String(source, UTF_8).split("\n", 2)[0];
    if (!firstLine.contains("libraries")) {
      String message = "the gateway is too old for this library: upgrade it to 0.7.0 or later";
      throw new RmbException(RmbException.GATEWAY_TOO_OLD, message, false);
    }
    Object sha = link.run(Command.SCRIPT, "LOAD", source);
    loadedSha = sha;
    return sha;
  }
}

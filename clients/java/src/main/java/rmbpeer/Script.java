package rmbpeer;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.security.MessageDigest;
import java.security.NoSuchAlgorithmException;
import java.util.ArrayList;
import java.util.HexFormat;
import java.util.List;
import java.util.Objects;
import java.util.Set;
import redis.clients.jedis.Protocol.Command;
import redis.clients.jedis.exceptions.JedisAccessControlException;
import redis.clients.jedis.exceptions.JedisException;
import redis.clients.jedis.exceptions.JedisNoScriptException;

/** The script that the gateway provides. Each of its steps is safe to repeat. */
final class Script {
  private static final Set<String> CONFIRMED_STEPS =
      Set.of("work", "watch", "renew", "finish", "retry", "cancel");

  private final long leaseSeconds;
  private volatile Object loadedSha;

  /** For a caller, which has no lease. */
  Script() {
    this(0);
  }

  Script(long leaseSeconds) {
    this.leaseSeconds = leaseSeconds;
  }

  /**
   * Runs a step.
   *
   * @throws JedisException if waiting may help
   * @throws RmbException if the login is rejected or the gateway is too old
   */
  Object step(Link link, List<String> keys, Object... arguments) {
    try {
      try {
        Object sha = Objects.requireNonNullElseGet(loadedSha, () -> load(link));
        return evaluate(link, sha, keys, arguments);
      } catch (JedisNoScriptException error) {
        return evaluate(link, load(link), keys, arguments);
      }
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

  private Object evaluate(Link link, Object sha, List<String> keys, Object[] arguments) {
    var words = new ArrayList<Object>(List.of(sha, keys.size()));
    words.addAll(keys);
    words.addAll(List.of(arguments));
    Object result = link.run(Command.EVALSHA, words.toArray());
    Object step = arguments[0];
    if (link.replicas > 0 && CONFIRMED_STEPS.contains(step)) {
      // WAIT covers only what precedes this connection's last write, and a repeat of these is none.
      if (step.equals("finish") || step.equals("retry")) {
        link.once(Command.EVALSHA, sha, 1, keys.get(0), "renew", leaseSeconds);
      }
      link.awaitReplicas();
    }
    return result;
  }

  private Object load(Link link) {
    byte[] source = (byte[]) link.run(Command.GET, "rmb:worker-script");
    if (source == null) {
      throw new JedisException("no gateway has started on this Redis database");
    }
    String firstLine = new String(source, UTF_8).split("\n", 2)[0];
    if (!firstLine.contains("can cancel")) {
      String message = "the gateway is too old for this library: upgrade it to 0.12.0";
      throw new RmbException(RmbException.GATEWAY_TOO_OLD, message, false);
    }
    Object sha = link.run(Command.SCRIPT, "LOAD", source);
    loadedSha = sha;
    return sha;
  }
}

package rmbpeer;

import java.time.Duration;
import java.util.List;
import org.json.JSONObject;

/** Immutable options of a query: {@code WhereOptions.DEFAULT.withKey("order-17")}. */
public final class WhereOptions {
  public static final WhereOptions DEFAULT =
      new WhereOptions("", List.of(), List.of(), "", Duration.ZERO, Duration.ofSeconds(30));

  final String key;
  final List<String> states;
  final List<String> sites;
  final String command;
  final Duration olderThan;
  final Duration timeout;

  private WhereOptions(
      String key, List<String> states, List<String> sites, String command, Duration olderThan,
      Duration timeout) {
    this.key = key;
    this.states = states;
    this.sites = sites;
    this.command = command;
    this.olderThan = olderThan;
    this.timeout = timeout;
  }

  /** Only the latest version with this idempotency key, for each site. */
  public WhereOptions withKey(String key) {
    if (key == null || key.isEmpty()) {
      throw new IllegalArgumentException("a key cannot be empty");
    }
    return new WhereOptions(key, states, sites, command, olderThan, timeout);
  }

  /** The default is "waiting", "scheduled", "delivered" and "failed", or all states for a key. */
  public WhereOptions withStates(String... states) {
    return new WhereOptions(key, List.of(states), sites, command, olderThan, timeout);
  }

  /** Names or twin ids. The default is all sites. */
  public WhereOptions withSites(String... sites) {
    return new WhereOptions(key, states, List.of(sites), command, olderThan, timeout);
  }

  /** Only the messages for this command. Null stands for all. */
  public WhereOptions withCommand(String command) {
    return new WhereOptions(key, states, sites, command == null ? "" : command, olderThan, timeout);
  }

  /** Only the messages that have been in their state for this long. */
  public WhereOptions withOlderThan(Duration olderThan) {
    return new WhereOptions(key, states, sites, command, olderThan, timeout);
  }

  /** How long to wait for each page of rows. */
  public WhereOptions withTimeout(Duration timeout) {
    return new WhereOptions(key, states, sites, command, olderThan, timeout);
  }

  JSONObject fields() {
    return new JSONObject().put("key", key).put("states", states).put("sites", sites)
        .put("command", command).put("older_than_s", olderThan.toMillis() / 1000.0);
  }
}

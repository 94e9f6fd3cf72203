package rmbpeer;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.net.InetSocketAddress;
import java.net.URLDecoder;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.regex.Matcher;
import java.util.regex.Pattern;

/** The parts of a URL from {@code rmb-peer app add}. No error quotes it: it has a password. */
final class RedisUrl {
  private static final String FORMS =
      "use `rmb-peer exec`, set RMB_REDIS to the URL from `rmb-peer app add`, or pass that URL: "
          + "redis[s]://USER:PASSWORD@HOST:PORT/DATABASE, unix://USER:PASSWORD@/PATH or "
          + "redis[s]+sentinel://USER:PASSWORD@HOST:PORT,.../NAME/DATABASE";
  private static final Pattern URL =
      Pattern.compile(
          "(?:(?<unix>unix)|(?:redis|valkey)(?<tls>s)?(?<sentinel>\\+sentinel)?)://"
              + "(?:(?<user>[^:/?#]*)(?::(?<password>[^/?#]*))?@)?"
              + "(?<servers>[^@/?#]*)(?<path>/[^@?#]*|)\\??(?<query>(?<=\\?)[^#]*|)");
  private static final Pattern SERVER =
      Pattern.compile("(?<host>\\[[\\w:.%]+]|[\\w.-]+)(?::(?<port>\\d{1,5}))?");
  private static final Pattern PATH = Pattern.compile("/?(?<db>\\d+)?");
  private static final Pattern SENTINEL_PATH = Pattern.compile("/(?<name>[^/]+)/?(?<db>\\d+)?");

  final Map<String, String> parameters = new HashMap<>();
  final List<InetSocketAddress> servers = new ArrayList<>();
  final String socketPath; // null with TCP
  final String primaryName; // null without Sentinels
  final String user;
  final String password;
  final boolean usesTls;
  final int database;
  final int replicas;

  static RedisUrl parse(String text) {
    try {
      return new RedisUrl(match(URL, text == null ? "" : text.strip()));
    } catch (IllegalArgumentException error) { // not kept as the cause: it may quote the password
      throw new IllegalArgumentException("no valid Redis URL: " + FORMS);
    }
  }

  private RedisUrl(Matcher url) {
    for (String pair : url.group("query").split("&")) {
      String[] parts = pair.split("=", 2);
      parameters.put(parts[0], parts.length == 2 ? URLDecoder.decode(parts[1], UTF_8) : "");
    }
    user = decode(url.group("user"), parameters.get("username"));
    password = decode(url.group("password"), parameters.get("password"));
    usesTls = url.group("tls") != null;
    replicas = Integer.parseUnsignedInt(parameters.getOrDefault("replicas", "0"));
    String number = parameters.getOrDefault("db", "0");
    if (url.group("unix") != null) {
      socketPath = decode(url.group("path"), "");
      primaryName = null;
    } else {
      boolean hasSentinels = url.group("sentinel") != null;
      Matcher path = match(hasSentinels ? SENTINEL_PATH : PATH, url.group("path"));
      socketPath = null;
      primaryName = hasSentinels ? decode(path.group("name"), null) : null;
      number = decode(path.group("db"), number);
      for (String text : url.group("servers").split(",", hasSentinels ? -1 : 1)) {
        Matcher server = match(SERVER, text);
        int port = Integer.parseInt(decode(server.group("port"), hasSentinels ? "26379" : "6379"));
        servers.add(InetSocketAddress.createUnresolved(server.group("host"), port));
      }
    }
    database = Integer.parseUnsignedInt(number);
  }

  private static Matcher match(Pattern pattern, String text) {
    Matcher matcher = pattern.matcher(text);
    if (!matcher.matches()) {
      throw new IllegalArgumentException();
    }
    return matcher;
  }

  private static String decode(String part, String fallback) {
    boolean isMissing = part == null || part.isEmpty();
    return isMissing ? fallback : URLDecoder.decode(part.replace("+", "%2B"), UTF_8);
  }
}

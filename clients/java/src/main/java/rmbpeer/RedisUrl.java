package rmbpeer;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.net.InetSocketAddress;
import java.net.URLDecoder;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.regex.Matcher;
import java.util.regex.Pattern;

/** The parts of a URL from {@code rmb-peer app add}. No error quotes it: it has a password. */
final class RedisUrl {
  private static final String FORMS =
      "use `rmb-peer exec`, set RMB_REDIS to the URL from `rmb-peer app add`, or pass that URL: "
          + "redis[s]://USER:PASSWORD@HOST:PORT/DATABASE, unix://USER:PASSWORD@/PATH or "
          + "redis[s]+sentinel://USER:PASSWORD@HOST:PORT,.../NAME/DATABASE";
  private static final Pattern SCHEME = Pattern.compile(
      "(?is)(?:(?<unix>unix)|(?:redis|valkey)(?<tls>s)?(?<sentinel>\\+sentinel)?)://(?<rest>.*)");
  private static final String HOST = "(\\[[\\w:.%]+]|[\\w.-]+)(?::(\\d{1,5}))?";
  private static final String QUERY = // only these values may hold an @
      "(?:\\?(?<query>[^#]*(?:username|password|client_name|ssl_\\w+)=[^#]*|[^@#]*))?";
  private static final Pattern SERVER = Pattern.compile(HOST);
  private static final Pattern DIRECT = afterLogin("(?<servers>" + HOST + ")(?:/(?<db>\\d*))?");
  private static final Pattern SENTINELS = afterLogin(
      "(?<servers>" + HOST + "(?:," + HOST + ")*)/(?<name>[^@/?#]+)(?:/(?<db>\\d*))?");
  private static final Pattern SOCKET = afterLogin("(?:localhost)?(?<path>/[^?#]*)");
  private static final Pattern MISPLACED_PASSWORD = Pattern.compile("(?i)[?&;][\\w-]*password=");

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
      return new RedisUrl(match(SCHEME, text == null ? "" : text.strip()));
    } catch (IllegalArgumentException error) { // not kept as the cause: it may quote the password
      throw new IllegalArgumentException("no valid Redis URL: " + FORMS);
    }
  }

  private RedisUrl(Matcher scheme) {
    boolean isSocket = scheme.group("unix") != null;
    boolean hasSentinels = scheme.group("sentinel") != null;
    Pattern form = isSocket ? SOCKET : hasSentinels ? SENTINELS : DIRECT;
    Matcher url = match(form, scheme.group("rest"));
    for (String pair : Objects.toString(url.group("query"), "").split("&")) {
      String[] parts = pair.split("=", 2);
      parameters.put(parts[0], parts.length == 2 ? decode(parts[1].replace('+', ' '), "") : "");
    }
    String login = Objects.toString(url.group("login"), "");
    if (MISPLACED_PASSWORD.matcher(login).find()) { // the host would be a part of that password
      throw new IllegalArgumentException();
    }
    String[] credentials = login.split(":", 2);
    user = decode(credentials[0], parameters.get("username"));
    password = decode(credentials.length == 2 ? credentials[1] : "", parameters.get("password"));
    usesTls = scheme.group("tls") != null;
    replicas = Integer.parseUnsignedInt(parameters.getOrDefault("replicas", "0"));
    socketPath = isSocket ? decode(url.group("path"), "") : null;
    primaryName = hasSentinels ? decode(url.group("name"), null) : null;
    String number = parameters.getOrDefault("db", "0");
    database = Integer.parseUnsignedInt(isSocket ? number : decode(url.group("db"), number));
    SERVER.matcher(isSocket ? "" : url.group("servers")).results().forEach(server -> {
      int port = Integer.parseInt(decode(server.group(2), hasSentinels ? "26379" : "6379"));
      servers.add(InetSocketAddress.createUnresolved(server.group(1), port));
    });
  }

  /** A password may have any character, so a login ends at the first @ before a valid address. */
  private static Pattern afterLogin(String address) {
    return Pattern.compile("(?s)(?:(?<login>.*?)@)??" + address + QUERY);
  }

  private static Matcher match(Pattern pattern, String text) {
    Matcher matcher = pattern.matcher(text);
    if (!matcher.matches()) {
      throw new IllegalArgumentException();
    }
    return matcher;
  }

  private static String decode(String part, String fallback) {
    if (part == null || part.isEmpty()) {
      return fallback;
    }
    String escaped = part.replaceAll("%(?!\\p{XDigit}{2})", "%25").replace("+", "%2B");
    return URLDecoder.decode(escaped, UTF_8);
  }
}

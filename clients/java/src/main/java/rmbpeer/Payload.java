package rmbpeer;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.util.Base64;
import java.util.regex.Pattern;
import org.json.JSONException;
import org.json.JSONObject;
import org.json.JSONString;

/** The content of a request or result: JSON, text, bytes or nothing. Immutable. */
public final class Payload {
  private static final Pattern UNPAIRED = Pattern.compile("\\p{Cs}");
  public static final Payload EMPTY = new Payload(new byte[0], null, Syntax.UNKNOWN);

  private enum Syntax { JSON, NOT_JSON, UNKNOWN }

  private final byte[] data;
  private final String contentType;
  private final Syntax syntax;

  private Payload(byte[] data, String contentType, Syntax syntax) {
    this.data = data;
    this.contentType = contentType;
    this.syntax = syntax;
  }

  /** Null is empty, a byte array is bytes, a payload is itself, and anything else is JSON. */
  public static Payload of(Object value) {
    if (value instanceof Payload payload) {
      return payload;
    }
    if (value instanceof byte[] bytes) {
      return ofBytes(bytes, "application/octet-stream");
    }
    return value == null ? EMPTY : ofJson(value);
  }

  /** Encodes maps, collections, records, plain values and those of org.json, but no beans. */
  public static Payload ofJson(Object value) {
    return new Payload(encode(Json.write(value, false)), "application/json", Syntax.JSON);
  }

  /** Also encodes a bean's getters. It omits the bean's fields, records and getters that fail. */
  public static Payload ofBean(Object value) {
    return new Payload(encode(Json.write(value, true)), "application/json", Syntax.JSON);
  }

  /** Plain text, without the quotes of a JSON string. */
  public static Payload ofText(String text) {
    return ofBytes(encode(text), "text/plain");
  }

  /** Content that is already encoded, for example by another JSON library. */
  public static Payload ofBytes(byte[] data, String contentType) {
    return new Payload(data.clone(), contentType, Syntax.UNKNOWN);
  }

  static Payload from(JSONObject message) {
    byte[] data = Base64.getDecoder().decode(message.getString("dat"));
    boolean isInvalid = message.optString("json_omitted").equals("not_json");
    Syntax syntax = isInvalid ? Syntax.NOT_JSON : Syntax.UNKNOWN;
    return new Payload(data, message.optString("shm", null), syntax);
  }

  public boolean isEmpty() {
    return data.length == 0;
  }

  public byte[] bytes() {
    return data.clone();
  }

  /** The content, decoded as UTF-8. A JSON string keeps its quotes. */
  public String text() {
    return new String(data, UTF_8);
  }

  /**
   * The value as org.json represents it. An empty payload gives {@link JSONObject#NULL}.
   *
   * @throws JSONException if the payload is not JSON
   */
  public Object json() {
    if (syntax == Syntax.NOT_JSON) {
      throw new JSONException(Json.NOT_JSON);
    }
    return isEmpty() ? JSONObject.NULL : Json.read(text());
  }

  /** Like {@link #json}, for a payload that must be an object. */
  public JSONObject jsonObject() {
    if (json() instanceof JSONObject object) {
      return object;
    }
    throw new JSONException("the payload is not a JSON object");
  }

  @Override
  public String toString() {
    return text();
  }

  JSONObject addTo(JSONObject message) {
    if (syntax == Syntax.JSON) {
      return message.put("json", (JSONString) this::text);
    }
    return addBytesTo(message);
  }

  JSONObject addBytesTo(JSONObject message) {
    return message
        .put("ver", 1)
        .put("now", 0)
        .put("dat", Base64.getEncoder().encodeToString(data))
        .putOpt("shm", contentType);
  }

  /** By itself, Java writes a question mark for an unpaired surrogate. */
  private static byte[] encode(String text) {
    return UNPAIRED.matcher(text).replaceAll("�").getBytes(UTF_8);
  }
}

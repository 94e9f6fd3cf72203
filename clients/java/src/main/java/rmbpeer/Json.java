package rmbpeer;

import static java.nio.charset.StandardCharsets.ISO_8859_1;
import static java.nio.charset.StandardCharsets.UTF_8;

import java.time.LocalDateTime;
import java.time.LocalTime;
import java.time.OffsetDateTime;
import java.time.OffsetTime;
import java.time.ZonedDateTime;
import java.time.format.DateTimeFormatter;
import java.time.temporal.TemporalAccessor;
import java.time.temporal.TemporalAmount;
import java.util.Arrays;
import java.util.Collection;
import java.util.List;
import java.util.Map;
import java.util.UUID;
import org.json.JSONArray;
import org.json.JSONException;
import org.json.JSONObject;
import org.json.JSONTokener;

/** Works around the gaps of org.json. */
final class Json {
  static final String NOT_JSON = "the payload is not JSON: use text() or bytes()";
  private static final String DAT = ",\"dat\":\"";
  private static final List<Class<?>> SCALARS = List.of(
      String.class, Number.class, Boolean.class, Character.class, Enum.class, UUID.class,
      TemporalAccessor.class, TemporalAmount.class);
  // Their toString() omits the seconds of a whole minute, which other languages cannot decode.
  private static final Map<Class<?>, DateTimeFormatter> TIMES = Map.of(
      OffsetDateTime.class, DateTimeFormatter.ISO_OFFSET_DATE_TIME,
      ZonedDateTime.class, DateTimeFormatter.ISO_ZONED_DATE_TIME,
      LocalDateTime.class, DateTimeFormatter.ISO_LOCAL_DATE_TIME,
      OffsetTime.class, DateTimeFormatter.ISO_OFFSET_TIME,
      LocalTime.class, DateTimeFormatter.ISO_LOCAL_TIME);

  private Json() {}

  /** Android's classes have the same names, but would send other text in place of a payload. */
  static void requireOriginal() {
    if (!Iterable.class.isAssignableFrom(JSONArray.class)) {
      throw new IllegalStateException("another jar hides org.json:json: exclude "
          + "com.vaadin.external.google:android-json, which spring-boot-starter-test adds");
    }
  }

  /**
   * Parses a list entry without {@code json}, its last key: org.json rejects some valid values. A
   * gateway's {@code dat} is copied, since org.json would read it character by character.
   */
  static JSONObject envelope(byte[] entry) {
    String bytes = new String(entry, ISO_8859_1); // so that its indices are those of the entry
    int jsonAt = bytes.indexOf(",\"json\":");
    int end = jsonAt < 0 ? entry.length : jsonAt;
    int datAt = bytes.startsWith("{\"ver\":1,\"ref\":") ? bytes.indexOf(DAT) : -1;
    int first = datAt < 0 || datAt > end ? end : datAt + DAT.length();
    int last = first == end ? end : Math.max(first, bytes.indexOf('"', first));
    var object = new JSONObject(new String(entry, 0, first, UTF_8)
        + new String(entry, last, end - last, UTF_8) + (jsonAt < 0 ? "" : "}"));
    String dat = bytes.substring(first, last).replace("\\", ""); // PHP escapes each slash
    return dat.isEmpty() ? object : object.put("dat", dat);
  }

  /** Parses one value. By itself, org.json accepts bare words and ignores what follows a value. */
  static Object read(String text) {
    var tokens = new JSONTokener(text + "\n,");
    Object value = tokens.nextValue();
    boolean isBare = value instanceof String && !text.stripLeading().startsWith("\"");
    if (isBare || tokens.nextClean() != ',' || tokens.more()) {
      throw new JSONException(NOT_JSON);
    }
    return value;
  }

  static String write(Object value, boolean beans) {
    try {
      String array = new JSONArray().put(wrap(value, beans)).toString(0); // toString() hides errors
      return array.substring(1, array.length() - 1);
    } catch (JSONException | ReflectiveOperationException error) {
      throw new IllegalArgumentException("cannot encode the payload as JSON: " + error, error);
    } catch (StackOverflowError error) {
      throw new IllegalArgumentException("the payload contains itself, or is nested too deeply");
    }
  }

  /** By itself, org.json writes a record as {}, and omits a map's null values. */
  private static Object wrap(Object value, boolean beans) throws ReflectiveOperationException {
    if (value instanceof JSONObject object) {
      return wrap(object.toMap(), beans);
    }
    if (value instanceof Object[] array) {
      return wrap(Arrays.asList(array), beans);
    }
    if (value instanceof JSONArray || value instanceof Collection) {
      var array = new JSONArray();
      for (Object item : (Iterable<?>) value) {
        array.put(wrap(item, beans));
      }
      return array;
    }
    if (value instanceof Map<?, ?> map) {
      var object = new JSONObject();
      for (var entry : map.entrySet()) {
        object.put(entry.getKey().toString(), wrap(entry.getValue(), beans));
      }
      return object;
    }
    if (value instanceof Record) {
      var object = new JSONObject();
      for (var component : value.getClass().getRecordComponents()) {
        component.getAccessor().setAccessible(true);
        object.put(component.getName(), wrap(component.getAccessor().invoke(value), beans));
      }
      return object;
    }
    if (value instanceof TemporalAccessor time && TIMES.containsKey(time.getClass())) {
      return TIMES.get(time.getClass()).format(time);
    }
    if (beans || JSONObject.NULL.equals(value) || value.getClass().isArray()
        || SCALARS.stream().anyMatch(type -> type.isInstance(value))) {
      return value instanceof Number ? value : JSONObject.wrap(value);
    }
    // org.json would silently omit a bean's fields, its records and its getters that fail.
    throw new IllegalArgumentException("cannot encode " + value.getClass().getName()
        + ": use a record or a map, or Payload.ofBytes with the output of your JSON library");
  }
}

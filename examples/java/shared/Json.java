// Prepares a value for org.json, which would write a record as {} or as a string.
import java.util.*;
import org.json.*;

public class Json {
    public static Object of(Object value) {
        if (value instanceof JSONObject object) return of(object.toMap());
        if (value instanceof Object[] array) return of(Arrays.asList(array));
        if (value instanceof JSONArray || value instanceof Collection) {
            var array = new JSONArray();
            for (Object item : (Iterable<?>) value) array.put(of(item));
            return array;
        }
        var object = new JSONObject();
        if (value instanceof Map<?, ?> map) {
            map.forEach((key, item) -> object.put(key.toString(), of(item)));
        } else if (value instanceof Record) {
            for (var component : value.getClass().getRecordComponents()) {
                try {
                    component.getAccessor().setAccessible(true);
                    object.put(component.getName(), of(component.getAccessor().invoke(value)));
                } catch (ReflectiveOperationException error) {
                    throw new JSONException(error);
                }
            }
        } else {
            return value instanceof Number ? value : JSONObject.wrap(value);
        }
        return object;
    }
}

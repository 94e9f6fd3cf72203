// Prepares a value for org.json, which would write a record as {} or as a string.
import rmbpeer.Payload;

public class Json {
    public static Object of(Object value) {
        return Payload.ofBean(value).json();
    }
}

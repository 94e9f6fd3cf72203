import org.json.JSONObject;

public class Exports {
    public static class Job {
        public String getText() {
            return "hi";
        }
    }

    public static void main(String[] args) {
        try (var client = new Client(System.getenv("RMB_REDIS"))) {
            var result = client.call(args[0], args[1], new Job(), Integer.parseInt(System.getenv("EXP")));
            System.out.println(result.thenApply(JSONObject::valueToString).exceptionally(Throwable::getMessage).join());
        }
    }
}

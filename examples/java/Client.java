// Calls a command at a site, and prints the result.
import java.util.*;
import org.json.*;
import redis.clients.jedis.JedisPooled;
import redis.clients.jedis.exceptions.JedisException;

public class Client {
    static Object call(JedisPooled redis, String site, String command, Object payload) throws Exception {
        int exp = 30;
        String ret = "answers." + UUID.randomUUID();
        var request = new JSONObject(Map.of("cmd", command, "dst", site, "json", payload, "ret", ret, "exp", exp));
        redis.lpush("msgbus.system.local", request.toString());
        for (long deadline = System.currentTimeMillis() + (exp + 10) * 1000; System.currentTimeMillis() < deadline; ) {
            try {
                List<String> popped = redis.brpop(2, ret);
                if (popped == null) continue;
                var response = new JSONObject(popped.get(1));
                var error = response.optJSONObject("err");
                if (error != null) throw new Exception("error " + error.get("code") + ": " + error.get("message"));
                if (!response.has("json")) throw new Exception("the result is not in `json`: decode `dat`");
                return response.get("json");
            } catch (JedisException error) {
                Thread.sleep(1000); // the pool reconnects
            }
        }
        throw new Exception("no response: is the gateway running?");
    }

    public static void main(String[] args) {
        if (args.length != 3 || System.getenv("RMB_REDIS") == null) {
            System.err.println("usage: RMB_REDIS=URL java -cp 'target/dependency/*' Client.java SITE COMMAND JSON");
            System.exit(2);
        }
        try (var redis = new JedisPooled(System.getenv("RMB_REDIS"))) {
            Object result = call(redis, args[0], args[1], new JSONTokener(args[2]).nextValue());
            System.out.println(JSONObject.valueToString(result));
        } catch (Exception error) {
            System.err.println(error.getMessage());
            System.exit(1);
        }
    }
}

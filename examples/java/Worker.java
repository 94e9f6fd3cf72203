// A crash-safe worker for the command `upper`: RMB_REDIS=URL java -cp 'target/dependency/*' Worker.java
import java.util.*;
import java.util.concurrent.locks.LockSupport;
import org.json.JSONObject;
import redis.clients.jedis.JedisPooled;
import redis.clients.jedis.exceptions.JedisException;

public class Worker {
    static final String COMMAND = "upper";
    static final String SECONDS = System.getenv().getOrDefault("LEASE_SECONDS", "30");
    static final String LEASE = "rmb:lease:" + UUID.randomUUID() + ":1:" + COMMAND;
    static final JedisPooled redis = new JedisPooled(
        Objects.requireNonNull(System.getenv("RMB_REDIS"), "set RMB_REDIS to the URL from `rmb-peer app add`"));

    static Object handle(JSONObject job) throws Exception {
        System.out.println("job " + job.optString("id"));
        Thread.sleep(1000 * job.optLong("seconds")); // stands for real work
        return job.getString("text").toUpperCase(Locale.ROOT);
    }

    static Object step(String... args) {
        while (true) {
            try {
                String script = redis.get("rmb:worker-script");
                if (script == null) throw new JedisException("waiting for the gateway");
                return redis.eval(script, List.of(LEASE), List.of(args));
            } catch (JedisException error) {
                System.err.println(error.getMessage());
                LockSupport.parkNanos(1_000_000_000);
            }
        }
    }

    public static void main(String[] args) throws InterruptedException {
        new Timer(true).schedule(new TimerTask() { // a daemon thread: renewals end if this thread dies
            public void run() { step("renew", SECONDS); }
        }, 0, Long.parseLong(SECONDS) * 1000 / 3);
        while (true) {
            String entry = (String) step("take", SECONDS);
            if (entry.isEmpty()) {
                try {
                    redis.brpoplpush("msgbus." + COMMAND, LEASE, 2);
                } catch (JedisException error) {
                    Thread.sleep(1000);
                }
                continue;
            }
            var request = new JSONObject(entry);
            var response = new JSONObject().put("ref", request.get("ref")).put("dst", request.get("src"));
            try {
                response.put("json", handle(request.getJSONObject("json")));
            } catch (Exception error) {
                response.put("err", Map.of("code", 500, "message", error.toString()));
            }
            step("finish", entry, response.toString());
        }
    }
}

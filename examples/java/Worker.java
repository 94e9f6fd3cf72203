// A crash-safe worker for the command `upper`: RMB_REDIS=URL java -cp 'target/dependency/*' Worker.java
import java.nio.charset.StandardCharsets;
import java.security.MessageDigest;
import java.util.*;
import java.util.concurrent.locks.LockSupport;
import org.json.JSONObject;
import redis.clients.jedis.JedisPooled;
import redis.clients.jedis.exceptions.JedisException;

public class Worker {
    static final String COMMAND = "upper";
    static final String SECONDS = System.getenv().getOrDefault("LEASE_SECONDS", "30");
    static final String WORKER = UUID.randomUUID().toString();
    static final String LEASE = "rmb:lease:" + WORKER + ":1:" + COMMAND;
    static final JedisPooled redis = Connections.pool(
        Objects.requireNonNull(System.getenv("RMB_REDIS"), "set RMB_REDIS to the URL from `rmb-peer app add`"));
    static volatile String loaded; // the script's SHA-1
    static volatile String entry = ""; // the request that this worker holds
    static volatile boolean stopping;

    static Object handle(JSONObject job) throws Exception {
        System.out.println("job " + job.optString("id"));
        Thread.sleep(1000 * job.optLong("seconds")); // stands for real work
        return job.getString("text").toUpperCase(Locale.ROOT);
    }

    static Object step(String... args) { // without a lock: an upload must not delay the renewals
        int tries = 20; // after a signal; the request is then retried
        while (true) {
            try {
                String sha = loaded;
                if (sha == null) {
                    String script = redis.get("rmb:worker-script");
                    if (script == null) throw new JedisException("waiting for the gateway");
                    loaded = sha = redis.scriptLoad(script, LEASE);
                }
                return redis.evalsha(sha, List.of(LEASE), List.of(args));
            } catch (JedisException error) {
                System.err.println(error.getMessage());
                loaded = null;
                redis.getPool().clear(); // reconnects: the primary may have changed
                if (stopping && entry.isEmpty()) return "";
                if (stopping && !args[0].equals("renew") && --tries == 0) Runtime.getRuntime().halt(1);
                LockSupport.parkNanos(1_000_000_000);
            }
        }
    }

    static String respond() {
        var response = new JSONObject();
        try {
            // Without `json`, the last key: org.json rejects some valid payloads.
            var request = new JSONObject(entry.replaceFirst("(?s),\"json\":.*", "}"));
            response.put("ref", request.get("ref")).put("dst", request.get("src"));
            byte[] payload = Base64.getDecoder().decode(request.getString("dat")); // a large request has no `json`
            return response.put("json", Json.of(handle(new JSONObject(new String(payload, StandardCharsets.UTF_8))))).toString(0);
        } catch (Throwable error) {
            response.remove("json");
            return response.put("err", Map.of("code", 500, "message", error.toString())).toString();
        }
    }

    public static void main(String[] args) throws Exception {
        var loop = Thread.currentThread();
        Runtime.getRuntime().addShutdownHook(new Thread(() -> { // on SIGTERM, Java exits when this thread ends
            stopping = true;
            while (loop.isAlive()) LockSupport.parkNanos(50_000_000);
        }));
        var renewals = new Timer(true); // a daemon thread: renewals end if this thread dies
        renewals.schedule(new TimerTask() {
            public void run() { step("renew", SECONDS); }
        }, 0, Long.parseLong(SECONDS) * 1000 / 3);
        entry = (String) step("next", SECONDS);
        while (!entry.isEmpty() || !stopping) {
            if (entry.isEmpty()) {
                try {
                    redis.brpoplpush("msgbus." + COMMAND, LEASE, 2);
                } catch (JedisException error) {
                    Thread.sleep(1000);
                }
            } else {
                String response = respond();
                byte[] digest = MessageDigest.getInstance("SHA-1").digest(entry.getBytes(StandardCharsets.UTF_8));
                if (!stopping && step("next", SECONDS, HexFormat.of().formatHex(digest), response) instanceof String next) {
                    entry = next;
                    continue;
                }
                step("finish", entry, response);
                entry = "";
                if (stopping) break;
            }
            entry = (String) step("next", SECONDS);
        }
        renewals.cancel();
        try {
            redis.del("rmb:alive:" + WORKER);
        } catch (JedisException error) { // the key expires by itself
        }
    }
}

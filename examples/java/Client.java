// Calls commands at other sites. Share one object between all threads.
import java.nio.charset.StandardCharsets;
import java.security.MessageDigest;
import java.util.*;
import java.util.concurrent.*;
import java.util.concurrent.locks.LockSupport;
import org.json.*;
import redis.clients.jedis.JedisPooled;
import redis.clients.jedis.args.ListDirection;

public class Client implements AutoCloseable {
    private record Unsent(String request, CompletableFuture<String> response) {}

    // Removes a batch that has been read. The SHA-1 of its oldest entry keeps a delayed command from removing another.
    private static final String REMOVE =
        "if redis.sha1hex(redis.call('LINDEX', KEYS[1], -1) or '') == ARGV[1] then redis.call('LTRIM', KEYS[1], 0, -1 - ARGV[2]) end return 1";

    private final String ret = "answers." + UUID.randomUUID();
    private final Map<String, CompletableFuture<String>> calls = new ConcurrentHashMap<>(); // by `ref`
    private final BlockingQueue<Unsent> unsent = new LinkedBlockingQueue<>();
    private final ExecutorService threads = Executors.newCachedThreadPool();
    private final JedisPooled redis;
    private long now, readAt;

    public Client(String url) {
        redis = Connections.pool(url);
        threads.submit(this::send);
        threads.submit(this::receive);
    }

    public CompletableFuture<Object> call(String site, String command, Object payload, int exp) {
        if (threads.isShutdown()) throw new IllegalStateException("the client is closed");
        String ref = UUID.randomUUID().toString();
        var fields = Map.of("ref", ref, "cmd", command, "dst", site, "ret", ret, "exp", exp, "json", Json.of(payload));
        String request = new JSONObject(fields).toString(0);
        var response = new CompletableFuture<String>().completeOnTimeout(null, exp + 10, TimeUnit.SECONDS);
        calls.put(ref, response);
        unsent.add(new Unsent(request, response));
        return response.whenCompleteAsync((entry, error) -> calls.remove(ref), threads).thenApply(Client::result);
    }

    public void close() {
        calls.values().forEach(response -> response.cancel(false));
        threads.shutdownNow();
        redis.close();
    }

    private static Object result(String entry) {
        if (entry == null) throw new RuntimeException("no response: is the gateway running?");
        var response = new JSONObject(entry);
        var error = response.optJSONObject("err");
        if (error != null) throw new RuntimeException("error " + error.get("code") + ": " + error.get("message"));
        if (response.has("json")) return response.get("json");
        if (!response.optString("shm").equals("application/json")) throw new RuntimeException("the result is not JSON");
        String text = new String(Base64.getDecoder().decode(response.getString("dat")), StandardCharsets.UTF_8); // a large result
        return new JSONTokener(text).nextValue();
    }

    // The gateway's time, because this machine's clock may be wrong. It is read at most once a second.
    private long now() {
        long second = System.currentTimeMillis() / 1000;
        if (second != readAt) {
            String ahead = redis.get("rmb:expiry-clock");
            long time = (Long) redis.eval("return tonumber(redis.call('TIME')[1])"); // JedisPooled has no time()
            now = ahead == null ? 0 : time + (long) Math.ceil(Double.parseDouble(ahead)) + 1;
            readAt = second;
        }
        return now;
    }

    private Void send() throws InterruptedException {
        while (true) {
            var batch = new ArrayList<>(List.of(unsent.take()));
            unsent.drainTo(batch, 63);
            try {
                String start = "{\"now\":" + now() + ",";
                batch.removeIf(one -> one.response.isDone());
                var entries = batch.stream().map(one -> start + one.request.substring(1)).toArray(String[]::new);
                if (entries.length > 0) redis.lpush("msgbus.system.local", entries);
            } catch (RuntimeException error) { // no retry: a repeated LPUSH is a second request
                redis.getPool().clear(); // reconnects: the primary may have changed
                batch.forEach(one -> one.response.completeExceptionally(error));
            }
        }
    }

    // Leaves the responses in the list, so that a lost reply loses none.
    private List<byte[]> read() {
        var batch = redis.lrange(ret.getBytes(), -64, -1);
        if (!batch.isEmpty()) return batch;
        byte[] oldest = redis.blmove(ret.getBytes(), ret.getBytes(), ListDirection.RIGHT, ListDirection.RIGHT, 2);
        return oldest == null ? List.of() : List.of(oldest);
    }

    private void deliver(byte[] bytes) {
        String entry = new String(bytes, StandardCharsets.UTF_8);
        // Without `json`, the last key, so that a result that org.json rejects fails only its own call.
        var response = calls.get(new JSONObject(entry.replaceFirst("(?s),\"json\":.*", "}")).optString("ref"));
        if (response != null) response.complete(entry);
    }

    private void receive() {
        while (!threads.isShutdown()) {
            try {
                var batch = read();
                if (batch.isEmpty()) continue;
                byte[] digest = MessageDigest.getInstance("SHA-1").digest(batch.get(batch.size() - 1));
                try { // first, because the caller may exit
                    redis.eval(REMOVE, 1, ret, HexFormat.of().formatHex(digest), String.valueOf(batch.size()));
                } finally {
                    batch.forEach(this::deliver);
                }
            } catch (Exception error) {
                if (threads.isShutdown()) return;
                System.err.println(error.getMessage());
                redis.getPool().clear(); // the idle connection is probably broken too
                LockSupport.parkNanos(1_000_000_000);
            }
        }
    }

    public static void main(String[] args) {
        if (args.length < 3 || System.getenv("RMB_REDIS") == null) {
            System.err.println("usage: RMB_REDIS=URL java -cp 'target/dependency/*' Client.java SITE COMMAND JSON...");
            System.exit(2);
        }
        try (var client = new Client(System.getenv("RMB_REDIS"))) {
            var printed = Arrays.stream(args, 2, args.length).map(payload -> client
                .call(args[0], args[1], new JSONTokener(payload).nextValue(), 30)
                .thenAccept(result -> System.out.println(JSONObject.valueToString(result))));
            CompletableFuture.allOf(printed.toArray(CompletableFuture[]::new)).join();
        } catch (RuntimeException error) {
            System.err.println(error.getMessage());
            System.exit(1);
        }
        System.exit(0);
    }
}

// Calls commands at other sites. Share one object between all threads.
import java.time.Duration;
import java.util.Arrays;
import java.util.concurrent.*;
import org.json.*;
import rmbpeer.*;

public class Client implements AutoCloseable {
    private final RmbClient client;

    public Client(String url) {
        client = new RmbClient(url);
    }

    public CompletableFuture<Object> call(String site, String command, Object payload, int exp) {
        var options = CallOptions.DEFAULT.withTimeout(Duration.ofSeconds(exp == 0 ? 30 : exp)).withExplainTimeout(true);
        var json = Payload.ofBean(payload);
        Executor ownThread = task -> new Thread(task).start();
        var response = site.startsWith("@") // of a group, the first response
            ? CompletableFuture.supplyAsync(() -> client.callMany(site, command, json, options).get(0).orElseThrow(), ownThread)
            : client.callAsync(site, command, json, options);
        return response.handle((result, failure) -> {
            if (failure == null) return result.json();
            if (failure.getCause() instanceof RmbException error) {
                throw new RuntimeException("error " + error.code() + ": " + error.getMessage(), error);
            }
            throw new CompletionException(failure);
        });
    }

    public void close() {
        client.close();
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
    }
}

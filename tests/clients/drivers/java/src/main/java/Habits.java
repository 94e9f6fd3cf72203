// Uses what only the Java library has.
import java.time.Duration;
import java.util.concurrent.CompletableFuture;
import org.json.JSONException;
import rmbpeer.*;

public class Habits {
  static Payload echoAtThirdAttempt(Request request) throws Exception {
    var failed = CompletableFuture.<Payload>failedFuture(new RetryLaterException("not yet", Duration.ZERO));
    return switch (request.attempt()) {
      case 1 -> failed.join();
      case 2 -> failed.get();
      default -> request.payload();
    };
  }

  /** The second request shows that the slot is free again, and its thread no longer interrupted. */
  static void timeOut(RmbClient client, CallOptions options) {
    Handler sleeper = request -> {
      try {
        Thread.sleep((Integer) request.payload().json());
      } catch (InterruptedException interruption) {
        System.out.println("interrupted " + request.isCancelled());
        Thread.currentThread().interrupt();
      }
      return "slept " + request.payload();
    };
    try (var worker = RmbWorker.serve("sleep", WorkerOptions.DEFAULT.withTimeout(Duration.ofSeconds(2)), sleeper)) {
      System.out.println("timeout " + client.callMany("lisbon", "sleep", Integer.MAX_VALUE, options).get(0).error().code());
      System.out.println(client.call("lisbon", "sleep", 1, options).json());
    }
  }

  public static void main(String[] args) throws InterruptedException {
    var client = new RmbClient();
    var options = CallOptions.DEFAULT.withTimeout(Duration.ofMinutes(30));
    timeOut(client, options);
    new Request(Payload.EMPTY, "porto", "uid", 1, null); // as released
    try (client; var redis = Connector.pool(System.getenv("RMB_REDIS")); var echo = RmbWorker.serve("echo", Habits::echoAtThirdAttempt)) {
      var unserved = client.callAsync("lisbon", "unserved", null, options);
      while (!redis.exists("answers.habits")) {
        Thread.sleep(20);
      }
      unserved.cancel(false);
      while (redis.exists("msgbus.unserved")) {
        Thread.sleep(20);
      }
      Payload result = client.callAsync("lisbon", "echo", Payload.ofText("plain words"), options)
          .thenApply(first -> client.call("lisbon", "echo", first, options)) // a callback may block
          .join();
      System.out.println(result.text());
      result.json();
    } catch (JSONException error) {
      System.out.println("not JSON");
    }
    try {
      client.call("lisbon", "echo", 1);
    } catch (RmbException error) {
      System.out.println(error.code() + " " + error.mayHaveRun());
    }
  }
}

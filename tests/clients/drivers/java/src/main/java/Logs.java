// Uses the pool, and makes the library log an exception of a handler.
import java.util.Map;
import rmbpeer.*;

public class Logs {
  public static void main(String[] args) {
    Handler broken = request -> Map.of("share", 1 / (Integer) request.payload().json());
    try (var client = new RmbClient(); var redis = Connector.pool(System.getenv("RMB_REDIS")); var worker = RmbWorker.serve("divide", broken)) {
      redis.exists("answers.logs");
      client.call("lisbon", "divide", 0, CallOptions.DEFAULT.withTimeout(java.time.Duration.ofMinutes(30)));
    } catch (RmbException error) {
      System.out.println("error " + error.code());
    }
  }
}

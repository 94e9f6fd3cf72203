import java.util.Map;

public class Closing {
    public static void main(String[] args) throws InterruptedException {
        try (var client = new Client(System.getenv("RMB_REDIS"))) {
            client.call(args[0], "rmb.ping", Map.of(), 30).exceptionally(error -> null).join();
        }
        for (var thread : Thread.getAllStackTraces().entrySet()) {
            for (var frame : thread.getValue()) {
                if (frame.getClassName().equals("rmbpeer.Receiver")) thread.getKey().join();
            }
        }
    }
}

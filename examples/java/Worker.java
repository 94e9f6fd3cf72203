// A crash-safe worker for the command `upper`: RMB_REDIS=URL java -cp 'target/dependency/*' Worker.java
import java.time.Duration;
import java.util.*;
import org.json.JSONObject;
import rmbpeer.*;

public class Worker {
    static Object handle(JSONObject job) throws Exception {
        System.out.println("job " + job.optString("id"));
        Thread.sleep(1000 * job.optLong("seconds")); // stands for real work
        return job.getString("text").toUpperCase(Locale.ROOT);
    }

    public static void main(String[] args) {
        long seconds = Long.parseLong(System.getenv().getOrDefault("LEASE_SECONDS", "30"));
        var options = WorkerOptions.DEFAULT.withLease(Duration.ofSeconds(seconds));
        var worker = RmbWorker.serve("upper", options, request -> Payload.ofBean(handle(request.payload().jsonObject())));
        Runtime.getRuntime().addShutdownHook(new Thread(worker::close)); // on SIGTERM, the job is finished first
    }
}

package rmbpeer;

import static rmbpeer.RmbException.UNAVAILABLE;

import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.concurrent.CompletionException;
import java.util.concurrent.CompletionStage;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Future;
import org.json.JSONObject;

/** What a handler made of a request. {@code retry} is null unless it wants another attempt. */
record Response(String entry, RetryLaterException retry) {
  private static final List<String> REACTIVE =
      List.of("reactor.", "io.reactivex.", "io.smallrye.mutiny.");
  private static final String TOO_LONG = "the service took too long";

  /** If no retry is possible, the error stays 504, because the work may be done. */
  private static final class TimedOut extends RetryLaterException {
    private static final long serialVersionUID = 1;

    TimedOut() {
      super(TOO_LONG);
    }
  }

  static Response of(Handler handler, Job job, WorkerOptions options) {
    try {
      Object result = run(handler, job, options);
      boolean isDiscarded = job.message.optBoolean("one_way") && !isDeferred(result);
      Payload payload = Payload.of(isDiscarded ? null : result);
      return new Response(payload.addTo(address(job)).toString(0), null);
    } catch (RetryLaterException retry) {
      int attempt = job.message.optInt("attempt", 1);
      String reason = Objects.toString(retry.getMessage(), "");
      int code = retry instanceof TimedOut ? 504 : UNAVAILABLE;
      return attempt < options.maxAttempts
          ? failure(job, code, reason, retry)
          : failure(job, code, reason + " (not retried: " + attempt + " attempts)", null);
    } catch (ServiceException error) {
      return failure(job, error.code(), error.getMessage(), null);
    } catch (Throwable error) { // also a StackOverflowError fails only its own request
      Log.WORKER.error("the handler failed on request " + job.message.opt("ref"), error);
      String type = error.getClass().getName(); // without its text: errors can travel unencrypted
      return failure(job, 500, "the handler failed: " + type, null);
    }
  }

  static Response tooLate(Job job) {
    return failure(job, 504, TOO_LONG, null);
  }

  private static Object run(Handler handler, Job job, WorkerOptions options) throws Throwable {
    Request request = job.request();
    if (request.file() != null) {
      ReceivedFile.check(request.file(), job.message.getJSONObject("file").getLong("size"));
    }
    try {
      return handler.handle(request);
    } catch (Throwable thrown) {
      boolean isOfFuture =
          thrown instanceof CompletionException || thrown instanceof ExecutionException;
      Throwable error = isOfFuture ? Objects.requireNonNullElse(thrown.getCause(), thrown) : thrown;
      boolean isDecided = error instanceof ServiceException || error instanceof RetryLaterException;
      if (!isDecided && options.retryTimeouts && job.hasTimedOut()) {
        Log.WORKER.error("the handler timed out on request " + request.uid(), error);
        throw new TimedOut();
      }
      if (isDecided || !options.retryOn.test(error)) {
        throw error;
      }
      Log.WORKER.error("the handler failed on request " + request.uid(), error);
      throw new RetryLaterException("the service failed: " + error.getClass().getName());
    }
  }

  /** The work of a future or a reactive type may never be done, so it must not finish a message. */
  private static boolean isDeferred(Object result) {
    return result instanceof Future
        || result instanceof CompletionStage
        || result != null && REACTIVE.stream().anyMatch(result.getClass().getName()::startsWith);
  }

  private static Response failure(Job job, int code, String message, RetryLaterException retry) {
    var error = Map.of("code", code, "message", Objects.toString(message, ""));
    return new Response(address(job).put("err", error).toString(0), retry);
  }

  private static JSONObject address(Job job) {
    return new JSONObject(job.message, "ref").putOpt("dst", job.message.opt("src"));
  }
}

package rmbpeer;

import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.concurrent.CompletionException;
import java.util.concurrent.CompletionStage;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Future;
import org.json.JSONObject;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/** What a handler made of a request. {@code retry} is null unless it wants another attempt. */
record Response(String entry, RetryLaterException retry) {
  private static final Logger LOG = LoggerFactory.getLogger(RmbWorker.class);
  private static final List<String> REACTIVE =
      List.of("reactor.", "io.reactivex.", "io.smallrye.mutiny.");

  static Response of(Handler handler, byte[] request) {
    var response = new JSONObject();
    try {
      JSONObject message = Json.envelope(request);
      response.put("ref", message.get("ref"));
      response.put("dst", message.get("src"));
      Object result = run(handler, Request.from(message));
      boolean isDiscarded = message.optBoolean("one_way") && !isDeferred(result);
      Payload payload = Payload.of(isDiscarded ? null : result);
      return new Response(payload.addTo(response).toString(0), null);
    } catch (RetryLaterException retry) {
      return new Response(failure(response, RmbException.UNAVAILABLE, retry.getMessage()), retry);
    } catch (ServiceException error) {
      return new Response(failure(response, error.code(), error.getMessage()), null);
    } catch (Throwable error) { // also a StackOverflowError fails only its own request
      LOG.error("the handler failed on request {}", response.opt("ref"), error);
      String type = error.getClass().getName(); // without its text: errors travel unencrypted
      return new Response(failure(response, 500, "the handler failed: " + type), null);
    } finally {
      Thread.interrupted(); // a flag that the handler left would fail the next request
    }
  }

  private static Object run(Handler handler, Request request) throws Throwable {
    try {
      return handler.handle(request);
    } catch (CompletionException | ExecutionException wrapper) { // the handler waited for a future
      throw Objects.requireNonNullElse(wrapper.getCause(), wrapper);
    }
  }

  /** The work of a future or a reactive type may never be done, so it must not finish a message. */
  private static boolean isDeferred(Object result) {
    return result instanceof Future
        || result instanceof CompletionStage
        || result != null && REACTIVE.stream().anyMatch(result.getClass().getName()::startsWith);
  }

  private static String failure(JSONObject response, int code, String message) {
    var error = Map.of("code", code, "message", Objects.toString(message, ""));
    return new JSONObject(response, "ref", "dst").put("err", error).toString(0);
  }
}

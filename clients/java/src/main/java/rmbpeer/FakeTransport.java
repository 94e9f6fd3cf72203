package rmbpeer;

import java.util.List;
import org.json.JSONObject;

/** Gives each call to a test's function, in a thread of its own. */
record FakeTransport(Responder responder, SentMessages sent) implements Transport {
  interface Responder {
    Object respond(Call call) throws Exception;
  }

  /** No message waits, so none can be cancelled. */
  FakeTransport(FakeSites sites) {
    this(call -> ask(sites, call), new SentMessages());
  }

  static Object ask(FakeSites sites, Call call) throws Exception {
    JSONObject fields = call.request;
    return sites.respond(fields.getString("dst"), fields.getString("cmd"), call.payload);
  }

  @Override
  public void add(Call call) {
    Threads.start(() -> respond(call));
  }

  @Override
  public void cancel(Cancellation cancellation) {
    cancellation.results.complete(List.of(sent.cancel(cancellation)));
  }

  private void respond(Call call) {
    String site = call.request.getString("dst");
    try {
      Object result = responder.respond(call);
      var response = new JSONObject().put("dst", site);
      response.put("uid", call.ref).put("receipt", "accepted");
      call.confirmPush();
      call.receive(Payload.of(call.isDurable ? null : result).addBytesTo(response));
    } catch (RmbException error) {
      call.responses.completeExceptionally(error);
    } catch (ServiceException error) {
      call.fail(error.code(), error.getMessage(), true);
    } catch (Throwable error) { // also a failed assertion
      var failure = new RmbException(500, "the fake failed: " + error, true);
      call.responses.completeExceptionally(failure.initCause(error));
    }
  }
}

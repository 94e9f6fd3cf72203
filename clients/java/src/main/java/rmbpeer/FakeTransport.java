package rmbpeer;

import org.json.JSONObject;

/** Gives each call to a test's function, in a thread of its own. */
record FakeTransport(FakeSites sites) implements Transport {
  @Override
  public void add(Call call) {
    Threads.start(() -> respond(call));
  }

  private void respond(Call call) {
    String site = call.request.getString("dst");
    try {
      Object result = sites.respond(site, call.request.getString("cmd"), call.payload);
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

package rmbpeer;

import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.StandardCopyOption;
import java.time.Duration;
import java.util.List;
import org.json.JSONObject;

/** Gives each call to a test's function, in a thread of its own. */
record FakeTransport(Responder responder, SentMessages sent) implements Transport {
  private static final Path OUT = Path.of(System.getProperty("java.io.tmpdir"));

  interface Responder {
    Object respond(Call call) throws Exception;
  }

  /** No message waits, so none can be cancelled, and none has a row. */
  FakeTransport(FakeSites sites) {
    this(call -> ask(sites, call), new SentMessages());
  }

  static Object ask(FakeSites sites, Call call) throws Exception {
    JSONObject fields = call.request;
    String site = fields.getString("dst");
    return ask(sites, site, fields.getString("cmd"), call.payload, takeFile(call));
  }

  /** {@code content} is that of the message's file, or null. */
  static Object ask(FakeSites sites, String site, String command, Payload payload, byte[] content)
      throws Exception {
    if (content == null || !(sites instanceof FakeSites.WithFile withFile)) {
      return sites.respond(site, command, payload);
    }
    Path file = Files.write(Files.createTempFile("rmb-fake-", ""), content);
    try {
      return withFile.respond(site, command, payload, file);
    } finally {
      Files.deleteIfExists(file);
    }
  }

  /** Deletes the copy of a message's file, and returns its content; null without a file. */
  static byte[] takeFile(Call call) throws IOException {
    if (!call.request.has("file")) {
      return null;
    }
    Path copy = OUT.resolve(call.request.getString("file"));
    byte[] content = Files.readAllBytes(copy);
    Files.delete(copy);
    return content;
  }

  @Override
  public FileCopy handOver(Path file, Duration timeout) {
    try {
      Path copy = Files.createTempFile(OUT, "rmb-fake-", "");
      return new FileCopy(Files.copy(file, copy, StandardCopyOption.REPLACE_EXISTING));
    } catch (IOException error) {
      throw FileCopy.unreadable(error);
    }
  }

  @Override
  public void add(Call call) {
    Threads.start(() -> respond(call));
  }

  @Override
  public void cancel(Cancellation cancellation) {
    cancellation.results.complete(List.of(sent.cancel(cancellation)));
  }

  @Override
  public void where(Query query) {
    try {
      query.results.complete(new Query.Page(sent.rows(query.options), null));
    } catch (RmbException error) {
      query.results.completeExceptionally(error);
    }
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

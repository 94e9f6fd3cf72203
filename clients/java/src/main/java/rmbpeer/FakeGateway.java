package rmbpeer;

import java.time.Instant;
import rmbpeer.SentMessages.Message;

/**
 * Like {@link RmbClient#fake}, but treats keys, times, replacements and cancellations as gateways
 * do. Its clients' {@code send} throws the error that would make a message a dead letter.
 */
public final class FakeGateway {
  private final SentMessages sent = new SentMessages();
  private final FakeSites sites;

  /** The function gets each call, and each message that a handler would get. */
  public FakeGateway(FakeSites sites) {
    this.sites = sites;
  }

  /** Returns a new client of this gateway. */
  public RmbClient client() {
    return new RmbClient(new FakeTransport(this::respond, sent));
  }

  /** Runs all messages that wait for their time. Stops at the function's first exception. */
  public void runScheduled() throws Exception {
    runScheduled(Instant.MAX);
  }

  /** Runs the waiting messages that are due at this time. */
  public void runScheduled(Instant until) throws Exception {
    for (Message message : sent.waiting()) {
      runIfDue(message, until);
    }
  }

  private Object respond(Call call) throws Exception {
    if (!call.isDurable) {
      return FakeTransport.ask(sites, call);
    }
    var message = Message.of(call, FakeTransport.takeFile(call));
    sent.add(message);
    runIfDue(message, Instant.now());
    return null;
  }

  private void runIfDue(Message message, Instant now) throws Exception {
    if (message.due().isAfter(now) || !sent.start(message)) {
      return;
    }
    try {
      FakeTransport.ask(
          sites, message.site(), message.command(), message.payload(), message.file());
      sent.finish(message);
    } catch (Throwable error) {
      if (error instanceof RmbException known && !known.mayHaveRun()) {
        sent.reject(message, error); // the function plays a gateway
      } else {
        sent.fail(message, error);
      }
      throw error;
    }
  }
}

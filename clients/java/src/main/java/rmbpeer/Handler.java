package rmbpeer;

/** The work of a service. With a concurrency above 1, several threads call it at once. */
@FunctionalInterface
public interface Handler {
  /** Returns the result: any value that {@link Payload#of} accepts. */
  Object handle(Request request) throws Exception;
}

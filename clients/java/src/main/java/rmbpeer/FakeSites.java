package rmbpeer;

/** Stands for the network in a test: see {@link RmbClient#fake}. */
@FunctionalInterface
public interface FakeSites {
  /** Returns the result of a call, or throws the {@link RmbException} that the caller gets. */
  Object respond(String site, String command, Payload payload) throws Exception;
}

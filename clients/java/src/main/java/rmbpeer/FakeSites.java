package rmbpeer;

import java.nio.file.Path;

/** Stands for the network in a test: see {@link RmbClient#fake}. */
@FunctionalInterface
public interface FakeSites {
  /** Returns the result of a call, or throws the {@link RmbException} that the caller gets. */
  Object respond(String site, String command, Payload payload) throws Exception;

  /** Sites that also get the file of a message. */
  @FunctionalInterface
  interface WithFile extends FakeSites {
    /** The file is null, or a copy that is deleted when this returns. */
    Object respond(String site, String command, Payload payload, Path file) throws Exception;

    @Override
    default Object respond(String site, String command, Payload payload) throws Exception {
      return respond(site, command, payload, null);
    }
  }
}

package rmbpeer;

import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;

/** Checks a message's file. A handler that succeeded without it would lose the file. */
final class ReceivedFile {
  private static final String ADVICE =
      "retry the dead letter at the sender. If all files fail, first give the worker the group"
          + " of the gateway's directory `files`, and mount that at the same path in a container";

  private ReceivedFile() {}

  /** Throws unless the file can be opened, and has this size. */
  static void check(Path path, long size) {
    String cause;
    try (var file = Files.newByteChannel(path)) {
      if (file.size() == size) {
        return;
      }
      cause = path + " has " + file.size() + " bytes instead of " + size;
    } catch (IOException error) {
      cause = error.toString();
    }
    String text = "the worker cannot read the file (" + cause + "): " + ADVICE;
    Log.WORKER.warn(text);
    throw new ServiceException(415, text);
  }
}

package rmbpeer;

import static java.nio.file.StandardOpenOption.CREATE_NEW;

import java.io.IOException;
import java.io.InputStream;
import java.nio.file.FileStore;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.attribute.BasicFileAttributes;
import java.nio.file.attribute.PosixFilePermissions;
import java.util.function.BooleanSupplier;

/** The copy of a message's file, in the directory in which the gateway takes files. */
record FileCopy(Path path) {
  private static final int STEP_BYTES = 1 << 20;
  private static final long RESERVE_BYTES_MAX = 4L << 30;
  private static final String NO_ACCESS =
      "set the gateway's `files` to a directory with this user's group and mode 2750,"
          + " and restart the gateway. A container must mount it at the same path";

  /** Returns the size of a file that is to be sent. */
  static long sizeOf(Path file) {
    return attributesOf(file).size();
  }

  private static BasicFileAttributes attributesOf(Path file) {
    try {
      var attributes = Files.readAttributes(file, BasicFileAttributes.class);
      if (!attributes.isRegularFile()) {
        String advice = "write its content to one, or pack it into an archive";
        throw notSent(400, file + " is not a regular file: " + advice);
      }
      return attributes;
    } catch (IOException error) {
      throw unreadable(error);
    }
  }

  static RmbException unreadable(IOException error) {
    return notSent(400, "cannot read the file: " + error);
  }

  static RmbException notSent(int code, String reason) {
    return new RmbException(code, "the message was not sent: " + reason, false);
  }

  /** Copies the file, or throws and leaves nothing. */
  void write(Path source, BooleanSupplier isAbandoned) {
    boolean isWritten = false;
    try (InputStream input = open(source)) {
      BasicFileAttributes before = attributesOf(source);
      copy(input, before.size(), isAbandoned);
      BasicFileAttributes after = attributesOf(source);
      if (after.size() != before.size()
          || !after.lastModifiedTime().equals(before.lastModifiedTime())) {
        String advice = "finish the file first, or send a copy of it";
        throw notSent(400, source + " has changed while it was copied: " + advice);
      }
      isWritten = true;
    } catch (IOException error) {
      String advice = String.valueOf(error.getMessage()).matches(".*(No space|quota).*")
          ? "free some room, or send it again later" : NO_ACCESS;
      String reason = "cannot write to " + path.getParent() + " (" + error + "): " + advice;
      throw notSent(advice.equals(NO_ACCESS) ? 403 : 429, reason);
    } finally {
      if (!isWritten) {
        delete();
      }
    }
  }

  void delete() {
    path.toFile().delete();
  }

  private void copy(InputStream input, long size, BooleanSupplier isAbandoned) throws IOException {
    FileStore disk = Files.getFileStore(path.getParent());
    try (var output = Files.newOutputStream(path, CREATE_NEW)) {
      // The gateway may be another user. The directory keeps the rest out.
      Files.setPosixFilePermissions(path, PosixFilePermissions.fromString("rw-r--r--"));
      byte[] chunk = new byte[STEP_BYTES];
      for (int count; (count = read(input, chunk)) >= 0; size = Math.max(0, size - count)) {
        if (isAbandoned.getAsBoolean()) {
          throw notSent(RmbException.CANCELLED, "it was cancelled, or the client is closed");
        }
        checkRoom(disk, size); // other programs write too
        output.write(chunk, 0, count);
      }
    }
  }

  /** Rejects what the gateway would reject, before the copy takes the room that Redis needs. */
  private void checkRoom(FileStore disk, long size) throws IOException {
    if (disk.getTotalSpace() == 0) {
      return; // some network shares report no size
    }
    long reserve = Math.min(disk.getTotalSpace() / 10, RESERVE_BYTES_MAX);
    long sizeMax = (disk.getTotalSpace() - reserve) / 2;
    String name = "the disk of " + path.getParent();
    if (size > sizeMax) {
      String advice = "set the gateway's `files` to a directory on a larger disk";
      throw notSent(507, name + " takes files of at most " + sizeMax + " bytes: " + advice);
    }
    if (size > disk.getUsableSpace() - reserve) {
      throw notSent(429, name + " has no room for the file: free some, or send it again later");
    }
  }

  private static InputStream open(Path source) {
    try {
      return Files.newInputStream(source);
    } catch (IOException error) {
      throw unreadable(error);
    }
  }

  private static int read(InputStream input, byte[] chunk) {
    try {
      return input.read(chunk);
    } catch (IOException error) {
      throw unreadable(error);
    }
  }
}

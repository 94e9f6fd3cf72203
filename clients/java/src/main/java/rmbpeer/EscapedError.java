package rmbpeer;

import java.util.Collections;
import java.util.IdentityHashMap;
import java.util.Set;
import java.util.regex.Pattern;

/** A copy of an error for the log, in which a caller's text cannot forge a line or an escape. */
final class EscapedError extends Exception {
  private static final long serialVersionUID = 1;
  private static final Pattern CONTROL = Pattern.compile("[\\p{Cc}\\p{Cf}\\p{Zl}\\p{Zp}&&[^\\t]]");

  private boolean differs;

  /** Returns the error itself if neither it nor a cause has a control character. */
  static Throwable of(Throwable error) {
    var copy = new EscapedError(error, Collections.newSetFromMap(new IdentityHashMap<>()));
    return copy.differs ? copy : error;
  }

  private EscapedError(Throwable error, Set<Throwable> seen) {
    super(escaped(error.toString()));
    differs = CONTROL.matcher(error + " " + error.getMessage()).find();
    seen.add(error);
    setStackTrace(error.getStackTrace());
    if (error.getCause() != null && !seen.contains(error.getCause())) {
      initCause(nested(error.getCause(), seen));
    }
    for (Throwable suppressed : error.getSuppressed()) {
      if (!seen.contains(suppressed)) {
        addSuppressed(nested(suppressed, seen));
      }
    }
  }

  @Override
  public String toString() {
    return getMessage();
  }

  private EscapedError nested(Throwable error, Set<Throwable> seen) {
    var copy = new EscapedError(error, seen);
    differs |= copy.differs;
    return copy;
  }

  private static String escaped(String text) {
    return CONTROL
        .matcher(text.replace("\n", "\\n"))
        .replaceAll(found -> String.format("\\\\u%04x", found.group().codePointAt(0)));
  }
}

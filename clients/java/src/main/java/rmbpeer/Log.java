package rmbpeer;

import java.lang.System.Logger.Level;
import org.slf4j.LoggerFactory;

/** Logs through the application's SLF4J, of any version, or without a provider through the JDK. */
record Log(String name) {
  static final Log CLIENT = new Log("rmbpeer.RmbClient");
  static final Log WORKER = new Log("rmbpeer.RmbWorker");
  private static final boolean HAS_SLF4J = hasSlf4j();

  void debug(String message) {
    write(Level.DEBUG, message, null);
  }

  void warn(String message) {
    write(Level.WARNING, message, null);
  }

  void error(String message, Throwable cause) {
    write(Level.ERROR, message, cause == null ? null : EscapedError.of(cause));
  }

  private void write(Level level, String message, Throwable cause) {
    if (HAS_SLF4J) {
      switch (level) {
        case DEBUG -> LoggerFactory.getLogger(name).debug(message, cause);
        case WARNING -> LoggerFactory.getLogger(name).warn(message, cause);
        default -> LoggerFactory.getLogger(name).error(message, cause);
      }
    } else if (level != Level.DEBUG && isExiting()) { // the JDK has closed its log
      System.err.println(name + ": " + message + (cause == null ? "" : ": " + cause));
    } else {
      System.getLogger(name).log(level, message, cause);
    }
  }

  private static boolean hasSlf4j() {
    try {
      return !LoggerFactory.getILoggerFactory().getClass().getSimpleName().startsWith("NOP");
    } catch (NoClassDefFoundError excluded) {
      return false;
    }
  }

  private static boolean isExiting() {
    try {
      return Runtime.getRuntime().removeShutdownHook(new Thread());
    } catch (IllegalStateException exiting) {
      return true;
    }
  }
}

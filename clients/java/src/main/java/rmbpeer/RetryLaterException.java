package rmbpeer;

import java.time.Duration;

/** Thrown by a handler to get the request again. After the last attempt, the caller gets 503. */
public class RetryLaterException extends RuntimeException {
  private static final long serialVersionUID = 1;

  final Duration delay;

  /** Lets the gateway choose the delay. */
  public RetryLaterException(String reason) {
    this(reason, null);
  }

  /** Asks for the next attempt after the given delay. */
  public RetryLaterException(String reason, Duration delay) {
    super(reason);
    this.delay = delay;
  }
}

package rmbpeer;

import java.time.Duration;

/** Immutable options of a cancellation by key: {@code CancelOptions.DEFAULT.withInOrder(true)}. */
public final class CancelOptions {
  public static final CancelOptions DEFAULT = new CancelOptions(Duration.ofSeconds(5), false);

  final Duration timeout;
  final boolean inOrder;

  private CancelOptions(Duration timeout, boolean inOrder) {
    this.timeout = timeout;
    this.inOrder = inOrder;
  }

  /** How long to wait for the site to confirm. */
  public CancelOptions withTimeout(Duration timeout) {
    return new CancelOptions(timeout, inOrder);
  }

  /** Also frees the key, so that a later message with it runs. */
  public CancelOptions withInOrder(boolean inOrder) {
    return new CancelOptions(timeout, inOrder);
  }
}

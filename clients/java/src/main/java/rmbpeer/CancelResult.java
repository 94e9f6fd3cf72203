package rmbpeer;

/**
 * What a cancellation did at one site.
 *
 * @param uid the message id, or null if it is not known
 * @param site a twin id or a name, or null if it is not known
 * @param outcome "removed" if no handler will get the message. The others are "stopped",
 *     "finished", "not-found", "unconfirmed" and "unknown"
 * @param detail the reason for "unconfirmed", or null
 * @param mayHaveRun false only if the gateway says that no worker has had this or an earlier
 *     version of the key
 */
public record CancelResult(
    String uid, String site, String outcome, String detail, boolean mayHaveRun) {
  /** A result whose message may have run. */
  public CancelResult(String uid, String site, String outcome, String detail) {
    this(uid, site, outcome, detail, true);
  }
}

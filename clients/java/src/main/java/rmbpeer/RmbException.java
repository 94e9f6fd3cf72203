package rmbpeer;

/** A failed request, or a gateway that cannot be used. */
public final class RmbException extends RuntimeException {
  public static final int TIMEOUT = 408;
  public static final int CANCELLED = 499;
  public static final int GATEWAY_TOO_OLD = 501;
  public static final int UNAVAILABLE = 503;
  private static final long serialVersionUID = 1;

  private final long code;
  private final boolean mayHaveRun;
  private final String uid;

  /** Creates an error. A handler throws {@link ServiceException} instead. */
  public RmbException(long code, String message, boolean mayHaveRun) {
    this(code, message, mayHaveRun, null);
  }

  RmbException(long code, String message, boolean mayHaveRun, String uid) {
    super(uid == null || message.contains(uid)
        ? message : message + "; see `rmb-peer where " + uid + "`");
    this.uid = uid;
    this.code = code;
    this.mayHaveRun = mayHaveRun;
  }

  /** The code from the service or the gateway, or one of this class's constants. */
  public long code() {
    return code;
  }

  /** False only if the request has not run and will not, so that it is safe to repeat. */
  public boolean mayHaveRun() {
    return mayHaveRun;
  }

  /** After a timeout, the request's id for {@code rmb-peer where}. Null if it is unknown. */
  public String uid() {
    return uid;
  }

  @Override
  public String toString() {
    return getClass().getName() + ": error " + code + ": " + getMessage();
  }
}

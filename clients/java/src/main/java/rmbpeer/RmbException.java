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

  /** Creates an error. A handler throws {@link ServiceException} instead. */
  public RmbException(long code, String message, boolean mayHaveRun) {
    super(message);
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

  @Override
  public String toString() {
    return getClass().getName() + ": error " + code + ": " + getMessage();
  }
}

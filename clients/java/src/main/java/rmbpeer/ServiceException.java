package rmbpeer;

/** Thrown by a handler to give the caller this code and message. */
public class ServiceException extends RuntimeException {
  private static final long serialVersionUID = 1;

  private final int code;

  public ServiceException(int code, String message) {
    super(message);
    this.code = code;
  }

  public int code() {
    return code;
  }
}

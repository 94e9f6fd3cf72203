package rmbpeer;

/** Where a client's calls go: to Redis, or in a test to a fake. */
interface Transport {
  void add(Call call);

  void cancel(Cancellation cancellation);

  default void expireIfUnsent(Call call) {}

  default void abandon(Call call, int code, String message) {
    call.fail(code, message, true);
  }

  default void close() {}
}

package rmbpeer;

import java.util.regex.Pattern;

/** The error for a gateway that is too old for this library. */
final class OldGateway {
  private static final Pattern LACKS_FEATURE = Pattern.compile(
      "^malformed (request: (as an object, `one_way` must have|`json` is missing)"
          + "|cancellation: give the request's `uid`, or its `ref` and `ret`$)");

  private OldGateway() {}

  /** Whether this is how a gateway rejects an option or a cancellation that it does not know. */
  static boolean lacksFeature(String text) {
    return text != null && LACKS_FEATURE.matcher(text).find();
  }

  static RmbException error() {
    String message = "the gateway is too old for this library: upgrade it to 0.12.0";
    return new RmbException(RmbException.GATEWAY_TOO_OLD, message, false);
  }
}

package rmbpeer;

import java.util.regex.Pattern;
import org.json.JSONObject;

/** How a call to one site ended. Either {@code result} or {@code error} is null. */
public record Outcome(String site, Payload result, RmbException error) {
  private static final Pattern WHERE = Pattern.compile("`rmb-peer where ([\\w-]+)`");

  static Outcome from(JSONObject response) {
    String site = response.optString("member", response.optString("dst"));
    JSONObject error = response.optJSONObject("err");
    if (error == null) {
      return new Outcome(site, Payload.from(response), null);
    }
    String message = error.optString("message");
    if (!response.isNull("explanation")) {
      message += ": " + response.get("explanation");
    }
    boolean mayHaveRun = !response.optBoolean("not_run");
    var where = WHERE.matcher(response.optString("explanation"));
    String uid = where.find() ? where.group(1) : response.optString("uid", null);
    long code = error.optLong("code");
    return new Outcome(site, null, new RmbException(code, message, mayHaveRun, uid));
  }

  /** Returns the result, or throws the error. */
  public Payload orElseThrow() {
    if (error != null) {
      throw error;
    }
    return result;
  }
}

import { recogniseAcrossBundles } from "./marks.js";

/** A request has failed. If `mayHaveRun` is true, repeat it only if it is idempotent. `uid` is for `rmb-peer where`. */
export class RmbError extends Error {
  static {
    recogniseAcrossBundles(this, "RmbError");
  }

  override name = "RmbError";

  constructor(readonly code: number, message: string, readonly mayHaveRun = false, readonly uid?: string) {
    super(message);
  }
}

/** A handler throws this to give its caller a code and a message. Relays can read the message in format 1. */
export class ServiceError extends Error {
  static {
    recogniseAcrossBundles(this, "ServiceError");
  }

  override name = "ServiceError";

  constructor(readonly code: number, message: string) {
    super(message);
  }
}

/** A handler throws this to get its request again. By default, the delay grows with each attempt. */
export class RetryLater extends Error {
  static {
    recogniseAcrossBundles(this, "RetryLater");
  }

  override name = "RetryLater";

  constructor(reason = "the service asks for a retry", readonly delaySeconds?: number) {
    super(reason);
    inRange("delaySeconds", delaySeconds ?? 0, 0, 2 ** 31);
  }
}

export function inRange(name: string, value: number, least: number, most: number): number {
  if (typeof value === "number" && value >= least && value <= most) return value;
  throw new RmbError(400, `${name} must be a number from ${least} to ${most}`);
}

export function messageOf(error: unknown): string {
  if (error instanceof AggregateError) return messageOf(error.errors[0]); // a host with several addresses
  return error instanceof Error ? error.message : String(error);
}

/** Returns the code of an error reply of Redis, such as "OOM". For any other error, returns "". */
export function replyCode(error: unknown): string {
  return error instanceof Error && error.name === "ReplyError" ? error.message.split(" ")[0] : "";
}

/** Whether waiting cannot help. */
export function isPermanent(error: unknown): boolean {
  return error instanceof RmbError || ["WRONGPASS", "NOAUTH", "NOPERM"].includes(replyCode(error));
}

/** Keeps only the text of an ioredis error, because its other fields can hold a password or a payload. */
export function unavailable(error: unknown, mayHaveRun = false): RmbError {
  if (error instanceof RmbError) return error;
  const advice = isPermanent(error) ? "use the URL from `rmb-peer app add`" : "check `rmb-peer status`";
  return new RmbError(503, `cannot use the gateway's Redis (${messageOf(error)}): ${advice}`, mayHaveRun);
}

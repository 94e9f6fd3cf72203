// Runs a handler without a network.
import { randomUUID } from "node:crypto";
import type { Handler } from "./handling.js";
import { Job, type ServedRequest } from "./job.js";
import { decode, fieldsOf } from "./payload.js";

/** Resolves to the result as a caller gets it, or rejects with the handler's own error. `request` replaces fields. */
export async function runHandler<R = unknown, T = unknown>(
  handler: Handler<T, ServedRequest>,
  payload?: unknown,
  request: Partial<ServedRequest> = {},
): Promise<R> {
  const fields = { ...fieldsOf(payload), ref: randomUUID(), src: "test", now: Date.now() / 1000, exp: 30 };
  const made = new Job("", Buffer.alloc(0), 0).open(fields);
  return decode(fieldsOf(await handler(decode(fields) as T, { ...made, ...request }))) as R;
}

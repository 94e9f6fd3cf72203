// Runs a handler without a network.
import { randomUUID } from "node:crypto";
import type { Handler } from "./handling.js";
import { Job, type ServedRequest } from "./job.js";
import { decode, fieldsOf, type PayloadFields } from "./payload.js";

/** Resolves to the result as a caller gets it, or rejects with the handler's own error. `request` replaces fields. */
export async function runHandler<R = unknown, T = unknown>(
  handler: Handler<T, ServedRequest>,
  payload?: unknown,
  request: Partial<ServedRequest> = {},
): Promise<R> {
  return decode(fieldsOf(await resultFor(handler, fieldsOf(payload), request))) as R;
}

/** Returns whatever the handler returns. */
export function resultFor<T>(handler: Handler<T, ServedRequest>, payload: PayloadFields, request: Partial<ServedRequest>): unknown {
  const fields = { ...payload, ref: randomUUID(), src: "test", now: Date.now() / 1000, exp: 30 };
  const made = new Job("", Buffer.alloc(0), 0).open(fields);
  return handler(decode(fields) as T, { ...made, ...request });
}

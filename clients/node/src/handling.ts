// Runs a handler, and turns whatever it does into a response.
import { types } from "node:util";
import { RetryLater, ServiceError } from "./errors.js";
import { decode, encode, isObservable, type PayloadFields } from "./payload.js";

const MESSAGE_CHARACTERS_MAX = 4096;

export interface Request {
  /** The verified name of the calling site, or else its twin id. */
  caller: string;
  uid: string;
  /** Counts from 1, and grows with each `RetryLater`. */
  attempt: number;
  /** The idempotency key of a durable message. */
  key?: string;
  /** Returns the payload as it was sent. */
  bytes: () => Buffer;
}

export type Handler<T = unknown> = (payload: T, request: Request) => unknown;

export interface Handled {
  response: string;
  retry?: RetryLater;
}

interface Fields extends PayloadFields {
  ref: string;
  src: string;
  src_name?: string;
  attempt?: number;
  key?: string;
  one_way?: boolean;
}

export async function handle(entry: Buffer, handler: Handler, onError: (error: unknown) => void): Promise<Handled> {
  let address = {};
  const failure = (code: number, text: string) => {
    return JSON.stringify({ ...address, err: { code, message: text.slice(0, MESSAGE_CHARACTERS_MAX) } });
  };
  try {
    const fields = JSON.parse(entry.toString()) as Fields;
    const { ref, src, src_name, attempt = 1, key } = fields;
    address = { ref, dst: src, now: 0 };
    const bytes = () => Buffer.from(fields.dat, "base64");
    const result = await handler(decode(fields), { caller: src_name ?? src, uid: ref, attempt, key, bytes });
    const hasNotRun = types.isGeneratorObject(result) || isObservable(result);
    const isDiscarded = fields.one_way && !hasNotRun;
    return { response: encode(address, isDiscarded ? undefined : result) };
  } catch (error) {
    if (error instanceof RetryLater) return { response: failure(503, error.message), retry: error };
    if (error instanceof ServiceError) return { response: failure(error.code, error.message) };
    onError(error); // its message stays here, because errors travel unencrypted
    return { response: failure(500, `the service failed: ${error instanceof Error ? error.name : typeof error}`) };
  }
}

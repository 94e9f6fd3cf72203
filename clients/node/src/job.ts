// A request whose handler runs: what the handler sees of it, and its signal.
import type { RmbError } from "./errors.js";
import type { PayloadFields } from "./payload.js";

const MESSAGE_CHARACTERS_MAX = 4096;

export interface Request {
  /** The verified name of the calling site, or else its twin id. */
  caller: string;
  uid: string;
  /** Counts from 1, and grows with each retry. */
  attempt: number;
  /** The idempotency key of a durable message. */
  key?: string;
  /** Returns the payload as it was sent. */
  bytes: () => Buffer;
}

/** What `serve` gives its handler. */
export interface ServedRequest extends Request {
  /** The caller's twin id, with `:session` if it has one. Unlike a name, it never passes to another site. */
  source: string;
  /** When the caller stops waiting, by this machine's clock. */
  deadline: Date;
  /** Aborts when the caller cancels, a call's deadline passes while the handler runs, or the command's timeout ends. */
  readonly signal: AbortSignal;
  /** The caller's W3C trace context. */
  traceparent?: string;
  /** The path of the message's verified file, if it has one. It is deleted after the handler has succeeded. */
  file?: string;
}

export interface Fields extends PayloadFields {
  ref: string;
  src: string;
  now: number;
  exp: number;
  received?: number;
  src_name?: string;
  attempt?: number;
  key?: string;
  one_way?: boolean;
  file?: { path: string; size: number };
  traceparent?: string;
}

export class Job {
  /** The first fields of a response. */
  address: { ref?: string; dst?: string; now?: 0 } = {};
  /** When the signal is due. */
  deadlineMs = Infinity;
  /** Why the signal has fired, and when by `performance.now()`. */
  signalled?: { reason: RmbError; at: number };
  /** The sending of error 504, which replaces the handler's result. */
  timingOut?: Promise<unknown>;
  timedOutAt?: number;
  #controller?: AbortController; // it costs more than a quick handler, so it is made on demand

  constructor(readonly slot: string, readonly entry: Buffer, private readonly clockAheadMs: number) {}

  open(fields: Fields): ServedRequest {
    const { ref, src, src_name, attempt = 1, key, traceparent } = fields;
    const getSignal = () => this.#signal();
    this.address = { ref, dst: src, now: 0 };
    const endMs = 1000 * ((fields.received ?? fields.now) + fields.exp + 1) + this.clockAheadMs; // the gateway rounds down
    const deadlineMs = Date.now() < endMs ? endMs : Date.now() + 1000 * (fields.exp + 1); // a retried dead letter
    if (!fields.one_way) this.deadlineMs = deadlineMs; // `keep` limits only the wait
    return {
      caller: src_name ?? src,
      source: src,
      uid: ref,
      attempt,
      key,
      traceparent,
      file: fields.file?.path,
      deadline: new Date(deadlineMs),
      bytes: () => Buffer.from(fields.dat, "base64"),
      get signal() {
        return getSignal();
      },
    };
  }

  fire(reason: RmbError): void {
    this.signalled ??= { reason, at: performance.now() };
    this.#controller?.abort(reason);
  }

  /** Returns an error response. */
  failure(code: number, text: string, suffix = ""): string {
    const message = Buffer.from(text.slice(0, MESSAGE_CHARACTERS_MAX)).toString(); // the cut can halve an emoji
    return JSON.stringify({ ...this.address, err: { code, message: message + suffix } });
  }

  #signal(): AbortSignal {
    this.#controller ??= new AbortController();
    if (this.signalled) this.#controller.abort(this.signalled.reason);
    return this.#controller.signal;
  }
}

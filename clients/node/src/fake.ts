// A client for tests, which runs handlers without a network.
import { randomUUID } from "node:crypto";
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import type { CancelKeyOptions, CancelOptions, CancelResult } from "./cancelling.js";
import { durableFields, keyTarget, outcomeOf, uidTarget } from "./client.js";
import type { CallOptions, Canceller, Outcome, Receipt, SendOptions, Site, Tracker } from "./client.js";
import { RmbError, ServiceError } from "./errors.js";
import { sizeOf } from "./files.js";
import type { Handler } from "./handling.js";
import type { ServedRequest } from "./job.js";
import { decode, fieldsOf, type PayloadFields } from "./payload.js";
import { type SentMessage, SentMessages } from "./sent.js";
import { resultFor } from "./testing.js";
import type { Row, WhereOptions } from "./tracking.js";

/** Runs each request once. A `ServiceError` becomes an `RmbError`; other exceptions pass through. A group counts as one site. */
export class FakeClient implements Canceller, Tracker {
  #sent = new SentMessages();

  /** Every site has these handlers, by command. */
  constructor(private readonly handlers: Record<string, Handler<never, ServedRequest>>) {}

  async call<T = unknown>(_site: Site, command: string, payload?: unknown, options: CallOptions = {}): Promise<T> {
    const result = await this.#run(command, fieldsOf(payload), { traceparent: options.traceparent });
    return decode(fieldsOf(result), options.as) as T;
  }

  callMany<T = unknown>(sites: readonly Site[] | Site, command: string, payload?: unknown, options: CallOptions = {}): Promise<Outcome<T>[]> {
    const distinct = [...new Set([sites].flat())];
    return Promise.all(distinct.map((site) => outcomeOf(site, () => this.call<T>(site, command, payload, options))));
  }

  /** Runs the handler, unless the message is a repeat or its time is still to come. Rejects where a dead letter would follow. */
  async send(site: Site, command: string, payload?: unknown, options: SendOptions = {}): Promise<Receipt> {
    const { keep } = durableFields(site, command, options);
    const { key, replace, supersede, traceparent, notBefore } = options;
    const uid = randomUUID();
    const fields = fieldsOf(payload);
    const file = options.file == null ? undefined : contentOf(options.file);
    const run = () => withCopy(file, (path) => this.#run(command, fields, { uid, key: this.#sent.workersKey(site, key), traceparent, file: path }));
    const message = { uid, site: String(site), command, key, dat: fields.dat, file, dueMs: notBefore?.getTime() ?? 0, replace, supersede, run };
    this.#sent.add(message, keep);
    await this.#runIfDue(message, Date.now());
    return { uid, stage: "accepted" };
  }

  async cancel(uid: string, options: CancelOptions = {}): Promise<CancelResult[]> {
    return Promise.resolve([this.#sent.cancel(uidTarget(uid, options))]);
  }

  async cancelKey(site: Site, key: string, options: CancelKeyOptions = {}): Promise<CancelResult> {
    const target = keyTarget(site, key);
    return Promise.resolve(options.inOrder ? this.#sent.cancelInOrder(target) : this.#sent.cancel(target));
  }

  /** A message is "delivered" while its handler runs, and never "waiting". */
  async *where(options: WhereOptions = {}): AsyncGenerator<Row, void> {
    yield* await Promise.resolve(this.#sent.rows(options));
  }

  /** Runs the messages that wait for their time: all, or those that are due at `until`. It stops at the first error. */
  async runScheduled(until?: Date): Promise<void> {
    for (const message of this.#sent.waiting()) await this.#runIfDue(message, until?.getTime() ?? Infinity);
  }

  async #runIfDue(message: SentMessage, nowMs: number): Promise<void> {
    if (message.dueMs <= nowMs) await this.#sent.run(message);
  }

  async #run(command: string, payload: PayloadFields, request: Partial<ServedRequest>): Promise<unknown> {
    if (!Object.hasOwn(this.handlers, command)) throw new RmbError(404, `the fake has no handler for ${command}`);
    try {
      return await resultFor(this.handlers[command], payload, request);
    } catch (error) {
      throw error instanceof ServiceError ? new RmbError(error.code, error.message, true) : error;
    }
  }
}

function contentOf(file: string): Buffer {
  sizeOf(file);
  return readFileSync(file);
}

/** Like a gateway, gives a handler a file of its own, and deletes that afterwards. */
async function withCopy<T>(content: Buffer | undefined, run: (path?: string) => Promise<T>): Promise<T> {
  if (!content) return run();
  const directory = mkdtempSync(join(tmpdir(), "rmb-fake-"));
  try {
    writeFileSync(join(directory, "file"), content);
    return await run(join(directory, "file"));
  } finally {
    rmSync(directory, { recursive: true });
  }
}

// Serves a command. Each handler has a slot: a lease list, which is in at most one step at a time.
import { randomUUID } from "node:crypto";
import { EventEmitter, once } from "node:events";
import { setImmediate as nextTurn, setTimeout as sleep } from "node:timers/promises";
import { parseUrl } from "./address.js";
import { briefly, Connection, digest, type Word } from "./connection.js";
import { inRange, isPermanent, RmbError, unavailable } from "./errors.js";
import { handle, type Handled, type Handler } from "./handling.js";

const WAIT_SECONDS_MAX = 2;
const PAUSE_MS = 1000;
const FULL_PAUSE_MS = 100;
const STOP_MS_MAX = 20_000;
const BATCH_CHARACTERS_MAX = 100_000;

export interface ServeOptions {
  /** The default is in the variable `RMB_REDIS`. */
  url?: string;
  /** How many handlers run at once. The default is 1, which keeps the order of the requests. */
  concurrency?: number;
  /** Another worker gets the requests if this process is silent for so long. The default is 30. */
  leaseSeconds?: number;
  /** Stops the worker, after its running handlers have finished. */
  signal?: AbortSignal;
  /** Gets the exceptions of handlers and the failures of Redis. The default prints them. */
  onError?: (error: unknown) => void;
}

interface Job extends Handled {
  slot: string;
  entry: Buffer;
}

/** Serves a command until `signal` aborts. Rejects if it cannot start, or cannot store a response while it stops. */
export async function serve<T = unknown>(command: string, handler: Handler<T>, options: ServeOptions = {}): Promise<void> {
  if (!command || /^(system|backlog|rmb)\./.test(command)) {
    throw new RmbError(400, "a command needs a name that does not begin with system., backlog. or rmb.");
  }
  await new Worker(command, handler as Handler, options).run();
}

class Worker {
  #takes: Connection;
  #finishes: Connection;
  #renewals: Connection; // a large transfer must not delay them
  #queue: string;
  #seconds: number;
  #waitSeconds: number;
  #onError: (error: unknown) => void;
  #slots: string[];
  #free: string[];
  #busy = new Set<string>();
  #events = new EventEmitter();
  #handled: Job[] = [];
  #isFinishing = false;
  #tookAt?: number;
  #failure?: RmbError;

  constructor(command: string, private readonly handler: Handler, private readonly options: ServeOptions) {
    const address = parseUrl(options.url);
    const name = randomUUID();
    const length = inRange("concurrency", options.concurrency ?? 1, 1, 1000);
    this.#takes = new Connection(address);
    this.#finishes = new Connection(address);
    this.#renewals = new Connection(address);
    this.#queue = `msgbus.${command}`;
    this.#seconds = Math.ceil(inRange("leaseSeconds", options.leaseSeconds ?? 30, 1, 86_400));
    this.#waitSeconds = Math.min(WAIT_SECONDS_MAX, this.#seconds / 3);
    this.#onError = options.onError ?? ((error) => console.error(`${command}:`, error instanceof RmbError ? error.message : error));
    this.#slots = Array.from({ length }, (_, index) => `rmb:lease:${name}:${index + 1}:${command}`);
    this.#free = [...this.#slots];
  }

  async run(): Promise<void> {
    const renewal = setInterval(() => this.#renew(), (this.#seconds * 1000) / 3);
    try {
      await this.#takeUntilStopped();
      while (this.#busy.size) await once(this.#events, "free");
      if (this.#failure) throw this.#failure;
      clearInterval(renewal);
      await briefly(this.#renewals.step("leave", this.#slots));
    } finally {
      clearInterval(renewal);
      for (const connection of [this.#takes, this.#finishes, this.#renewals]) connection.close();
    }
  }

  get #isStopping(): boolean {
    return this.options.signal?.aborted ?? false;
  }

  #renew(): void {
    if (this.#tookAt === undefined) return;
    const isIdle = !this.#busy.size && performance.now() < this.#tookAt + 1200 * this.#waitSeconds;
    if (isIdle) return; // each take is a heartbeat too, which spares the disk
    this.#renewals.step("renew", [this.#slots[0]], this.#seconds).catch((error) => this.#onError(unavailable(error)));
  }

  async #takeUntilStopped(): Promise<void> {
    let taken: number | undefined;
    while (!this.#isStopping) {
      const offered = taken === 1 ? 2 : Infinity; // each slot costs time, and two are enough to notice a backlog
      if (this.#free.length) taken = await this.#take(this.#free.splice(0, offered), taken !== undefined);
      else await once(this.#events, "free");
      await nextTurn(); // the responses of quick handlers go first
    }
  }

  /** Returns the number of requests, or `undefined` after an error. Redis runs the step as soon as the wait ends. */
  async #take(slots: string[], waits: boolean): Promise<number | undefined> {
    const wait = waits && this.#takes.command("brpoplpush", this.#queue, slots[0], this.#waitSeconds).catch(() => sleep(FULL_PAUSE_MS));
    try {
      const entries = await this.#takes.step<Buffer[]>("work", slots, this.#seconds, 1);
      this.#tookAt = performance.now();
      slots.forEach((slot, index) => void this.#fill(slot, entries[index]));
      await wait;
      return entries.filter((entry) => entry.length).length;
    } catch (error) {
      if (this.#tookAt === undefined && isPermanent(error)) throw unavailable(error);
      this.#onError(unavailable(error));
      this.#free.unshift(...slots);
      await sleep(PAUSE_MS);
    }
  }

  async #fill(slot: string, entry: Buffer): Promise<void> {
    if (!entry.length) return this.#release(slot);
    this.#busy.add(slot);
    if (this.#isStopping) { // "leave" would requeue it only after the slowest handler
      await briefly(this.#renewals.command("lmove", slot, this.#queue, "LEFT", "RIGHT"));
      return this.#release(slot);
    }
    const job = { slot, entry, ...(await handle(entry, this.handler, this.#onError)) };
    if (job.retry) return this.#finishAlone("retry", job, job.retry.delaySeconds ?? undefined);
    this.#handled.push(job);
    if (!this.#isFinishing) void this.#finishHandled();
  }

  #release(slot: string): void {
    this.#busy.delete(slot);
    this.#free.push(slot);
    this.#events.emit("free");
  }

  async #finishHandled(): Promise<void> {
    this.#isFinishing = true;
    while (this.#handled.length) {
      await nextTurn(); // so that the batch can grow
      const jobs = this.#nextBatch();
      const slots = jobs.map(({ slot }) => slot);
      const pairs = jobs.flatMap(({ entry, response }) => [digest(entry), response]);
      const entries = await this.#repeat<(Buffer | 0)[]>("work", slots, this.#seconds, this.#isStopping ? 0 : 1, ...pairs);
      jobs.forEach((job, index) => {
        if (!entries) this.#release(job.slot);
        else if (entries[index] === 0) void this.#finishAlone("finish", job); // the lease has ended, or the step ran twice
        else void this.#fill(job.slot, entries[index]);
      });
    }
    this.#isFinishing = false;
  }

  #nextBatch(): Job[] {
    let count = 0;
    for (let characters = 0; count < this.#handled.length && characters < BATCH_CHARACTERS_MAX; count++) {
      characters += this.#handled[count].response.length;
    }
    return this.#handled.splice(0, count);
  }

  async #finishAlone(step: string, { slot, entry, response }: Job, delaySeconds?: number): Promise<void> {
    await this.#repeat(step, [slot], entry, response, ...(delaySeconds === undefined ? [] : [delaySeconds]));
    this.#release(slot);
  }

  /** Repeats a step until it succeeds. Returns `undefined` if a stopping worker has given up. */
  async #repeat<T>(step: string, slots: string[], ...words: Word[]): Promise<T | undefined> {
    let giveUpAt = Infinity;
    do {
      try {
        return await this.#finishes.step<T>(step, slots, ...words);
      } catch (error) {
        this.#onError(unavailable(error));
        if (this.#isStopping) giveUpAt = Math.min(giveUpAt, performance.now() + STOP_MS_MAX);
        await sleep(PAUSE_MS);
      }
    } while (!this.#failure && performance.now() < giveUpAt);
    this.#failure = new RmbError(503, "the worker has stopped without Redis: its last requests may run again", true);
  }
}

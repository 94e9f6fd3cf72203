// What two gateways would know of a fake client's durable messages. A key never expires.
import { isDeepStrictEqual } from "node:util";
import type { CancelResult, KeyTarget, Target } from "./cancelling.js";
import { messageOf, RmbError } from "./errors.js";
import { queryOf, type Row, type State, STATES, type WhereOptions } from "./tracking.js";

const OPEN = STATES.slice(0, 4);
const HAS_RUN = "the last message with this key has already run";
const STILL_SUPERSEDES = "Earlier messages with this key are cancelled, unless they equal this one";

export interface SentMessage {
  uid: string;
  site: string;
  command: string;
  key?: string;
  /** The payload in base64. */
  dat: string;
  /** The content of its file. */
  file?: Buffer;
  /** In Unix milliseconds; 0 if it is not scheduled. */
  dueMs: number;
  replace?: boolean;
  supersede?: boolean;
  run: () => Promise<unknown>;
}

export class SentMessages {
  #waiting = new Set<SentMessage>();
  #byKey = new Map<string, SentMessage>();
  #byUid = new Map<string, SentMessage>(); // the uid of a repeat leads to the first message
  #generations = new Map<string, number>();
  #lastRun = new Map<string, SentMessage>(); // a key's last message, if it has run and only cancellations have followed
  #keysThatRan = new Set<string>();
  #rows = new Map<SentMessage, Row>(); // in the order of sending, without repeats

  /** Lets a message wait, unless it is a repeat. Throws if either gateway would reject it. */
  add(message: SentMessage, keepSeconds: number): void {
    const { uid, site, key, replace, supersede } = message;
    if (replace && !key) throw new RmbError(400, "replace needs a key");
    if (supersede && (replace || !key)) throw new RmbError(400, "supersede needs a key, and excludes replace");
    if (supersede && !this.#repeatsLastVersion(message)) this.#beginGeneration(site, key);
    if (message.dueMs > Date.now() + 1000 * keepSeconds) {
      throw new RmbError(400, `notBefore must be within keepSeconds${supersede ? `. ${STILL_SUPERSEDES}` : ""}`);
    }
    this.#lastRun.delete(nameOf(site, key));
    const first = this.#byKey.get(nameOf(site, key));
    if (first && first.command !== message.command) throw new RmbError(409, "the key was already used for another command");
    if (first && repeats(message, first)) {
      this.#byUid.set(uid, first);
      return;
    }
    if (first && !this.#take(first)) throw new RmbError(409, "a worker has already had the message that this one was to replace");
    this.#waiting.add(message);
    this.#setState(message, "scheduled");
    this.#byUid.set(uid, message);
    if (key) this.#byKey.set(nameOf(site, key), message);
  }

  /** Removes the key's waiting message, and frees the key. */
  #beginGeneration(site: string | number, key?: string): void {
    const name = nameOf(site, key);
    const last = this.#byKey.get(name);
    if (last) this.#take(last);
    if (last && this.#hasFailed(last)) this.#setState(last, "cancelled");
    this.#byKey.delete(name);
    this.#lastRun.delete(name);
    this.#generations.set(name, (this.#generations.get(name) ?? 0) + 1);
  }

  /** Returns the key with the suffix of its generation, if it has one. */
  workersKey(site: string | number, key?: string): string | undefined {
    const generation = this.#generations.get(nameOf(site, key));
    return generation ? `${key}#${generation.toString(16).padStart(16, "0")}` : key;
  }

  /** The earliest comes first. */
  waiting(): SentMessage[] {
    return [...this.#waiting].sort((one, other) => one.dueMs - other.dueMs);
  }

  /** Runs a message, unless it has stopped waiting. */
  async run(message: SentMessage): Promise<void> {
    if (!this.#take(message)) return;
    if (message.key) this.#keysThatRan.add(nameOf(message.site, message.key));
    this.#setState(message, "delivered");
    try {
      await message.run();
      this.#setState(message, "handled");
    } catch (error) {
      this.#setState(message, "failed", messageOf(error));
      throw error;
    }
  }

  /** Returns the rows that a gateway would select. */
  rows(options: WhereOptions): Row[] {
    const { key, states, sites, command, older_than_s } = queryOf(options);
    const wanted = states?.length ? states : key ? STATES : OPEN;
    if (![...wanted].every((state) => STATES.includes(state))) throw new RmbError(400, `states must be a list with some of: ${STATES.join(", ")}`);
    return (key ? this.#latestRows(key) : [...this.#rows.values()])
      .filter((row) => wanted.includes(row.state) && (!command || row.command === command))
      .filter((row) => !sites?.length || sites.map(String).includes(row.site))
      .filter((row) => !older_than_s || Number(row.since) <= Date.now() - 1000 * older_than_s)
      .map((row) => ({ ...row }));
  }

  #latestRows(key: string): Row[] {
    const bySite = new Map([...this.#rows.values()].filter((row) => row.key === key).map((row) => [row.site, row]));
    const workAt = (site: string) => (this.#keysThatRan.has(nameOf(site, key)) ? "may be done" : "not run");
    return [...bySite.values()].map((row) => (row.state === "cancelled" ? { ...row, work: workAt(row.site) } : row));
  }

  #setState(message: SentMessage, state: State, why = ""): void {
    const { site, key = "", uid, command, dueMs } = message;
    const work = state === "failed" ? "failed" : "";
    this.#rows.set(message, { site, state, since: new Date(), why, work, key, uid, command, due: dueMs ? new Date(dueMs) : null });
  }

  #hasFailed(message: SentMessage): boolean {
    return this.#rows.get(message)?.state === "failed";
  }

  /** Ends a message's wait, which cancels it unless it then runs. Returns false if it was not waiting. */
  #take(message: SentMessage): boolean {
    if (this.#waiting.has(message)) this.#setState(message, "cancelled");
    return this.#waiting.delete(message);
  }

  /** Cancels a key, and lets any later message with it run. */
  cancelInOrder({ dst: [site], key }: KeyTarget): CancelResult {
    const name = nameOf(site, key);
    const last = this.#byKey.get(name) ?? this.#lastRun.get(name);
    const result = this.#cancelLast(site, last);
    this.#beginGeneration(site, key);
    if (last && result.outcome === "finished") this.#lastRun.set(name, last);
    return result;
  }

  cancel(target: Target): CancelResult {
    if ("uid" in target) return this.#cancelUid(target.uid);
    return this.#cancelLast(target.dst[0], this.#byKey.get(nameOf(target.dst[0], target.key)));
  }

  #cancelUid(uid: string): CancelResult {
    const message = this.#byUid.get(uid);
    if (!message || !this.#waiting.has(message)) return { uid, site: null, outcome: "unknown", detail: null, mayHaveRun: true };
    if (uid === message.uid) return this.#remove(message);
    const detail = `it only repeated the key of ${message.uid}: cancel that one`;
    return { uid, site: message.site, outcome: "unconfirmed", detail, mayHaveRun: true };
  }

  #cancelLast(site: string | number, last?: SentMessage): CancelResult {
    if (!last) return { uid: null, site, outcome: "unknown", detail: null, mayHaveRun: true };
    if (this.#waiting.has(last)) return this.#remove(last);
    return { uid: last.uid, site: last.site, outcome: "finished", detail: HAS_RUN, mayHaveRun: true };
  }

  #remove(message: SentMessage): CancelResult {
    const { uid, site, key } = message;
    this.#take(message);
    this.#byKey.delete(nameOf(site, key));
    return { uid, site, outcome: "removed", detail: null, mayHaveRun: this.#keysThatRan.has(nameOf(site, key)) };
  }

  #repeatsLastVersion(message: SentMessage): boolean {
    const last = this.#byKey.get(nameOf(message.site, message.key));
    return last?.supersede === true && !this.#hasFailed(last) && isEqual(message, last);
  }
}

function nameOf(site: string | number, key?: string): string {
  return `${site} ${key ?? ""}`;
}

function repeats(message: SentMessage, first: SentMessage): boolean {
  if (!message.replace) return true;
  return Boolean(first.replace) && isEqual(message, first);
}

function isEqual(one: SentMessage, other: SentMessage): boolean {
  return one.command === other.command && one.dat === other.dat && one.dueMs === other.dueMs && isDeepStrictEqual(one.file, other.file);
}

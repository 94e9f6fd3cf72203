// What two gateways would know of a fake client's durable messages. A key never expires.
import type { CancelResult, Target } from "./cancelling.js";
import { RmbError } from "./errors.js";

const HAS_RUN = "the last message with this key has already run";
const STILL_SUPERSEDES = "Earlier messages with this key are cancelled, unless they equal this one";

export interface SentMessage {
  uid: string;
  site: string;
  command: string;
  key?: string;
  /** The payload in base64. */
  dat: string;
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
    if (first && !this.take(first)) throw new RmbError(409, "a worker has already had the message that this one was to replace");
    this.#waiting.add(message);
    this.#byUid.set(uid, message);
    if (key) this.#byKey.set(nameOf(site, key), message);
  }

  /** Removes the key's waiting message, and frees the key. */
  #beginGeneration(site: string | number, key?: string): void {
    const name = nameOf(site, key);
    const last = this.#byKey.get(name);
    if (last) this.take(last);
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

  /** Ends a message's wait. Returns false if it was not waiting. */
  take(message: SentMessage): boolean {
    return this.#waiting.delete(message);
  }

  /** Cancels a key, and lets any later message with it run. */
  cancelInOrder(target: Target, site: string | number, key: string): CancelResult {
    const name = nameOf(site, key);
    const last = this.#byKey.get(name) ?? this.#lastRun.get(name);
    const hasRun = last && !this.#waiting.has(last);
    const result = this.cancel(target);
    this.#beginGeneration(site, key);
    if (!hasRun) return result;
    this.#lastRun.set(name, last);
    return { uid: last.uid, site: last.site, outcome: "finished", detail: HAS_RUN };
  }

  cancel(target: Target): CancelResult {
    const uid = "uid" in target ? target.uid : null;
    const message = "uid" in target ? this.#byUid.get(target.uid) : this.#byKey.get(nameOf(target.dst[0], target.key));
    if (!message || !this.#waiting.has(message)) {
      return { uid, site: "dst" in target ? target.dst[0] : null, outcome: "unknown", detail: null };
    }
    const { site } = message;
    if (uid && uid !== message.uid) {
      return { uid, site, outcome: "unconfirmed", detail: `it only repeated the key of ${message.uid}: cancel that one` };
    }
    this.take(message);
    this.#byKey.delete(nameOf(site, message.key));
    return { uid: message.uid, site, outcome: "removed", detail: null };
  }

  #repeatsLastVersion(message: SentMessage): boolean {
    const last = this.#byKey.get(nameOf(message.site, message.key));
    return last?.supersede === true && isEqual(message, last);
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
  return one.command === other.command && one.dat === other.dat && one.dueMs === other.dueMs;
}

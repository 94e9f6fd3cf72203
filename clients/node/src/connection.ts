// A connection that opens on demand, and runs commands and the steps of the gateway's script.
import { createHash } from "node:crypto";
import type { Redis, RedisOptions } from "ioredis";
import { replyCode, RmbError } from "./errors.js";
import { createRedis, ONE_ATTEMPT, opened } from "./redis.js";

export type Word = string | number | Buffer;

/** What the connections of one client or worker share. */
export interface Gateway {
  options: RedisOptions;
  replicas: number;
  scriptSha?: string;
}

const BRIEF_MS = 2000;
const CONFIRM_MS = 2000;
const TAKE = 1;
const TAKE_UNSTARTED = 2;
const CONFIRMED_STEPS = ["work", "watch", "renew", "finish", "retry", "cancel"];

export class Connection {
  #redis?: Redis;
  #opening?: Promise<Redis>;
  #isClosed = false;

  /** A worker's connection needs `leaseSeconds`. */
  constructor(private readonly gateway: Gateway, private readonly leaseSeconds = 0) {}

  get isOpen(): boolean {
    return !this.#opening && this.#redis?.status === "ready" && this.#redis.stream.writable;
  }

  /** `<take>` of the step "work". If replicas confirm each response, no failover puts a started request into a free slot. */
  get takeMode(): number {
    return this.gateway.replicas ? TAKE_UNSTARTED : TAKE;
  }

  /** Sends a command once. The commands of one tick share a packet. */
  async command<T>(name: string, ...words: Word[]): Promise<T> {
    const redis = this.isOpen ? this.#redis! : await this.#open();
    redis.stream.cork();
    process.nextTick(() => redis.stream.uncork());
    try {
      return (await redis.callBuffer(name, words)) as T;
    } catch (error) {
      if (!["OOM", "NOSCRIPT"].includes(replyCode(error))) redis.disconnect(); // the primary may have changed
      throw error;
    }
  }

  async step<T>(name: string, keys: string[], ...words: Word[]): Promise<T> {
    try {
      return await this.#evaluate<T>(this.gateway.scriptSha ?? (await this.#loadScript()), name, keys, words);
    } catch (error) {
      if (replyCode(error) !== "NOSCRIPT") throw error;
      return this.#evaluate<T>(await this.#loadScript(), name, keys, words);
    }
  }

  /** Waits for the URL's replicas. Call it in the same tick as the write, so that both use the same connection. */
  async confirm(): Promise<void> {
    const { replicas } = this.gateway;
    const count = replicas && (await this.command<number>("wait", replicas, CONFIRM_MS));
    if (count >= replicas) return;
    this.#redis?.disconnect(); // the replicas may follow a new primary
    throw new Error(`only ${count} of ${replicas} replicas have confirmed`);
  }

  close(): void {
    this.#isClosed = true;
    this.#redis?.disconnect();
  }

  #evaluate<T>(sha: string, name: string, keys: string[], words: Word[]): Promise<T> {
    const result = this.command<T>("evalsha", sha, keys.length, ...keys, name, ...words);
    if (!this.gateway.replicas || !CONFIRMED_STEPS.includes(name)) return result;
    // WAIT covers only what precedes this connection's last write, and these two steps write nothing if repeated.
    const write = ["finish", "retry"].includes(name) && this.command("evalsha", sha, 1, keys[0], "renew", this.leaseSeconds);
    return Promise.all([result, write, this.confirm()]).then(() => result);
  }

  async #loadScript(): Promise<string> {
    const script = await this.command<Buffer | null>("get", "rmb:worker-script");
    if (!script) throw new Error("no gateway has used this database");
    const [firstLine] = script.toString().split("\n", 1);
    if (!firstLine.includes("can cancel")) throw new RmbError(501, "the gateway is too old for this library: upgrade it to 0.12.0");
    const sha = await this.command<Buffer>("script", "load", script);
    this.gateway.scriptSha = sha.toString();
    return this.gateway.scriptSha;
  }

  #open(): Promise<Redis> {
    this.#opening ??= this.#connect().finally(() => (this.#opening = undefined));
    return this.#opening;
  }

  async #connect(): Promise<Redis> {
    if (this.#isClosed) throw new RmbError(499, "the client is closed");
    this.#redis = createRedis({ ...this.gateway.options, ...ONE_ATTEMPT });
    return opened(this.#redis);
  }
}

/** The name by which the script knows a list entry. */
export function digest(entry: Buffer): string {
  return createHash("sha1").update(entry).digest("hex");
}

/** Waits for work that is not essential. Returns `undefined` if it fails or is slow. */
export function briefly<T>(work: Promise<T>, limitMs = BRIEF_MS): Promise<T | undefined> {
  return new Promise((resolve) => {
    const timer = setTimeout(resolve, limitMs, undefined);
    void work.then(resolve, () => resolve(undefined)).finally(() => clearTimeout(timer));
  });
}

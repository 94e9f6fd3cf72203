// A connection that opens on demand, and runs commands and the steps of the gateway's script.
import { createHash } from "node:crypto";
import type { Redis, RedisOptions } from "ioredis";
import { replyCode, RmbError } from "./errors.js";
import { createRedis } from "./redis.js";

export type Word = string | number | Buffer;

/** What the connections of one client or worker share. */
export interface Gateway {
  options: RedisOptions;
  scriptSha?: Buffer;
}

const BRIEF_MS = 2000;
const ONE_ATTEMPT = { lazyConnect: true, retryStrategy: () => null, sentinelRetryStrategy: () => null, disconnectTimeout: 0 };

export class Connection {
  #redis?: Redis;
  #opening?: Promise<Redis>;
  #isClosed = false;

  constructor(private readonly gateway: Gateway) {}

  get isOpen(): boolean {
    return !this.#opening && this.#redis?.status === "ready" && this.#redis.stream.writable;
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
    const run = (sha: Buffer) => this.command<T>("evalsha", sha.toString(), keys.length, ...keys, name, ...words);
    try {
      return await run(this.gateway.scriptSha ?? (await this.#loadScript()));
    } catch (error) {
      if (replyCode(error) !== "NOSCRIPT") throw error;
      return run(await this.#loadScript());
    }
  }

  close(): void {
    this.#isClosed = true;
    this.#redis?.disconnect();
  }

  async #loadScript(): Promise<Buffer> {
    const script = await this.command<Buffer | null>("get", "rmb:worker-script");
    if (!script) throw new Error("no gateway of 0.7.0 or later has used this database");
    if (!/^.*libraries/.test(script.toString())) {
      throw new RmbError(501, "the gateway is too old for this library: upgrade it to 0.7.0 or later");
    }
    this.gateway.scriptSha = await this.command<Buffer>("script", "load", script);
    return this.gateway.scriptSha;
  }

  #open(): Promise<Redis> {
    this.#opening ??= this.#connect().finally(() => (this.#opening = undefined));
    return this.#opening;
  }

  #connect(): Promise<Redis> {
    return new Promise((resolve, reject) => {
      if (this.#isClosed) throw new RmbError(499, "the client is closed");
      const redis = createRedis({ ...this.gateway.options, ...ONE_ATTEMPT });
      this.#redis = redis;
      redis.on("error", (error) => { // only this event has the reason, or reports a rejected database
        reject(error);
        redis.disconnect();
      });
      redis.connect().then(() => resolve(redis), reject);
    });
  }
}

/** The name by which the script knows a list entry. */
export function digest(entry: Buffer): string {
  return createHash("sha1").update(entry).digest("hex");
}

/** Waits for a cleanup that an expiry would also do. Returns `undefined` if it fails or is slow. */
export function briefly<T>(cleanup: Promise<T>): Promise<T | undefined> {
  return new Promise((resolve) => {
    const timer = setTimeout(resolve, BRIEF_MS, undefined);
    void cleanup.then(resolve, () => resolve(undefined)).finally(() => clearTimeout(timer));
  });
}

// A connection that opens on demand, and runs commands and the steps of the gateway's script.
import { createHash } from "node:crypto";
import type { Redis, RedisOptions } from "ioredis";
import { replyCode, RmbError } from "./errors.js";
import { createRedis } from "./redis.js";

export type Word = string | number | Buffer;

/** What the connections of one client or worker share. */
export interface Gateway {
  options: RedisOptions;
  script?: Script;
}

interface Script {
  sha: string;
  canWatch: boolean;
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

  step<T>(name: string, keys: string[], ...words: Word[]): Promise<T> {
    return this.#withScript(({ sha }) => this.command<T>("evalsha", sha, keys.length, ...keys, name, ...words));
  }

  /** Runs a step that gateways have from 0.8.0. With an older one, returns `undefined`. */
  stepIfKnown<T>(name: "watch" | "uid", keys: string[], ...words: Word[]): Promise<T | undefined> {
    return this.#withScript(async ({ sha, canWatch }) => {
      return canWatch ? this.command<T>("evalsha", sha, keys.length, ...keys, name, ...words) : undefined;
    });
  }

  close(): void {
    this.#isClosed = true;
    this.#redis?.disconnect();
  }

  async #withScript<T>(run: (script: Script) => Promise<T>): Promise<T> {
    try {
      return await run(this.gateway.script ?? (await this.#loadScript()));
    } catch (error) {
      if (replyCode(error) !== "NOSCRIPT") throw error;
      return run(await this.#loadScript());
    }
  }

  async #loadScript(): Promise<Script> {
    const script = await this.command<Buffer | null>("get", "rmb:worker-script");
    if (!script) throw new Error("no gateway of 0.7.0 or later has used this database");
    const [firstLine] = script.toString().split("\n", 1);
    if (!firstLine.includes("libraries")) {
      throw new RmbError(501, "the gateway is too old for this library: upgrade it to 0.7.0 or later");
    }
    const sha = await this.command<Buffer>("script", "load", script);
    this.gateway.script = { sha: sha.toString(), canWatch: firstLine.includes("can watch") };
    return this.gateway.script;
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

/** Waits for work that is not essential. Returns `undefined` if it fails or is slow. */
export function briefly<T>(work: Promise<T>, limitMs = BRIEF_MS): Promise<T | undefined> {
  return new Promise((resolve) => {
    const timer = setTimeout(resolve, limitMs, undefined);
    void work.then(resolve, () => resolve(undefined)).finally(() => clearTimeout(timer));
  });
}

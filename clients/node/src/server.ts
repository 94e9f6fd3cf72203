// Turns a URL into the settings that all connections to its server share.
import type { Redis } from "ioredis";
import { type Address, parseUrl } from "./address.js";
import { dialling } from "./dialling.js";
import { messageOf } from "./errors.js";
import { createRedis } from "./redis.js";
import { SENTINEL_MS, Sentinels } from "./sentinels.js";

export function serverOf(url?: string): Address {
  const { options, replicas, sentinels: settings } = parseUrl(url);
  if (options.path) return { options, replicas };
  if (settings) {
    const sentinels = new Sentinels(settings);
    const impatient = { ...options, connectTimeout: SENTINEL_MS }; // the next attempt may reach a new primary
    return { options: dialling(impatient, (open) => sentinels.dial(open)), replicas };
  }
  return { options: dialling(options), replicas };
}

/** Returns an ioredis client for the plain Redis API. Its blocking commands must wait for less than 8 seconds. */
export function connect(url?: string): Redis {
  const reconnectOnError = (error: Error) => /READONLY|MASTERDOWN/.test(error.message); // a former primary
  const redis = createRedis({ ...serverOf(url).options, reconnectOnError });
  return redis.on("error", (error) => console.error(messageOf(error)));
}

// Creates ioredis clients that never repeat a command, and that notice a dead connection.
import { Redis, type RedisOptions } from "ioredis";
import { parseUrl } from "./address.js";
import { messageOf } from "./errors.js";

const SILENT_SECONDS_MAX = 8;
const UPLOAD_BYTES_PER_SECOND = 100_000;

/** Returns an ioredis client for the plain Redis API. Its blocking commands must wait for less than 8 seconds. */
export function connect(url?: string): Redis {
  const reconnectOnError = (error: Error) => /READONLY|MASTERDOWN/.test(error.message); // a former primary
  const redis = createRedis({ ...parseUrl(url).options, reconnectOnError });
  return redis.on("error", (error) => console.error(messageOf(error)));
}

export function createRedis(options: RedisOptions): Redis {
  const redis = new Redis({ ...options, maxRetriesPerRequest: 0, keepAlive: 10_000, disableClientInfo: true });
  redis.on("error", (error: Error & { command?: unknown }) => delete error.command); // it can hold the password
  return redis.on("connect", () => endIfSilent(redis));
}

// The option `socketTimeout` would also end a slow upload.
function endIfSilent(redis: Redis): void {
  const stream: Redis["stream"] & { _handle?: { writeQueueSize: number } } = redis.stream;
  let silentSeconds = 0; // counted, so that a pause of this process is no silence
  let answeredBytes = 0;
  const timer = setInterval(() => {
    if (!redis.commandQueue.length) return;
    // Node cannot see the system's send buffer drain, so what that has taken gets more time.
    const uploaded = stream.bytesWritten - (stream._handle?.writeQueueSize ?? 0) - answeredBytes;
    silentSeconds += 1;
    if (silentSeconds > SILENT_SECONDS_MAX + Math.max(uploaded, 0) / UPLOAD_BYTES_PER_SECOND) stream.destroy();
  }, 1000).unref();
  stream.on("close", () => clearInterval(timer));
  stream.on("data", () => {
    silentSeconds = 0;
    if (!redis.commandQueue.length) answeredBytes = stream.bytesWritten;
  });
}

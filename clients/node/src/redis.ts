// Creates ioredis clients that never repeat a command, and that notice a dead connection.
import { Redis, type RedisOptions } from "ioredis";

const SILENT_SECONDS_MAX = 8;
const UPLOAD_BYTES_PER_SECOND = 100_000;
const KEEPALIVE_MS = 4000;

export const ONE_ATTEMPT = { lazyConnect: true, retryStrategy: () => null, disconnectTimeout: 0 };

export function createRedis(options: RedisOptions): Redis {
  const redis = new Redis({ ...options, maxRetriesPerRequest: 0, keepAlive: KEEPALIVE_MS, disableClientInfo: true });
  redis.on("error", (error: Error & { command?: unknown }) => delete error.command); // it can hold the password
  tolerateMissingInfo(redis);
  return redis.on("connect", () => endIfSilent(redis));
}

/** Connects a client that has the options `ONE_ATTEMPT`. */
export function opened(redis: Redis): Promise<Redis> {
  return new Promise((resolve, reject) => {
    redis.on("error", (error) => { // only this event has the reason, or reports a rejected database
      reject(error);
      redis.disconnect();
    });
    redis.connect().then(() => resolve(redis), reject);
  });
}

/** ioredis uses INFO to wait for a server that loads its data. It fails if INFO is removed, and warns if it is denied. */
function tolerateMissingInfo(redis: Redis): void {
  const inner = redis as unknown as { _readyCheck?: (done: (error: Error | null, info: object) => void) => void };
  const check = inner._readyCheck?.bind(redis);
  inner._readyCheck = (done) => void redis.info("persistence", (error, info) => {
    if (error) done(/^NOPERM|unknown command/.test(error.message) ? null : error, {});
    else if (/^loading:1/m.test(info!)) check?.(done);
    else done(null, {});
  });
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

// Connects to Redis, and reconnects after 8 s of silence. `socketTimeout` would also end a slow upload.
import Redis from "ioredis";

export function connect(url) {
  const options = { maxRetriesPerRequest: 0, keepAlive: 10_000 }; // a repeated LPUSH is a second request
  options.reconnectOnError = (error) => /READONLY|MASTERDOWN/.test(error.message); // a former primary
  url = url.replace(/^unix:\/\/([^/]*)([^?]*)\??/, (_, login, path) => `redis://${login}localhost?path=${path.replaceAll("+", "%2B")}&`);
  const redis = new Redis(url, options);
  return redis.on("error", (error) => console.error(error.message)).on("connect", () => {
    const { stream } = redis;
    let silent = 0; // seconds; counted, so that a pause of this process is no silence
    let answered = 0; // bytes
    const timer = setInterval(() => {
      // Node cannot see the system's send buffer drain, so each 100 kB that it has taken get another second.
      const uploaded = stream.bytesWritten - (stream._handle?.writeQueueSize ?? 0) - answered;
      if (redis.commandQueue.length && ++silent > 8 + Math.max(uploaded, 0) / 100_000) stream.destroy(new Error("Redis is silent"));
    }, 1000);
    stream.on("close", () => clearInterval(timer)).on("data", () => {
      silent = 0;
      if (!redis.commandQueue.length) answered = stream.bytesWritten;
    });
  });
}

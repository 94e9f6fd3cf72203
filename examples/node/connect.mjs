// Connects to Redis, and reconnects after 8 s of silence. `socketTimeout` would also end a slow upload.
import Redis from "ioredis";

export function connect(url) {
  const options = { maxRetriesPerRequest: 0, keepAlive: 10_000 }; // a repeated LPUSH is a second request
  options.reconnectOnError = (error) => /READONLY|MASTERDOWN/.test(error.message); // a former primary
  const redis = open(url, options);
  redis.on("error", (error) => {
    delete error.command; // a rejected login has the password there
    console.error(error.message);
  });
  return redis.on("connect", () => {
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

function open(url, options) {
  url = url.replace(/^unix:\/\/([^/]*)([^?]*)\??/, (_, login, path) => `redis://${login}localhost?path=${path.replaceAll("+", "%2B")}&`);
  try {
    const [, scheme, login = "", hosts, name, rest] = url.match(/^(rediss?)\+sentinel:\/\/([^/]*@)?([^/@]+)\/([^/?@]+)(\/\d*(?:\?.*)?|\?.*|)$/) ?? [];
    if (hosts) {
      url = `${scheme}://${login}localhost${rest}`;
      options = { ...options, ...sentinelOptions(hosts, name, new URL(url)) };
    }
    if (!url.includes("@") || /^rediss?:$/.test(new URL(url).protocol)) return new Redis(url, options);
  } catch {} // the parser's error quotes the URL, with its password
  throw new Error("invalid Redis URL: use the one from `rmb-peer app add`");
}

function sentinelOptions(hosts, name, { protocol, searchParams }) {
  const addresses = hosts.split(",").map((host) => new URL(`redis://${host}`));
  return {
    name: decodeURIComponent(name),
    sentinels: addresses.map(({ hostname, port }) => ({ host: hostname.replace(/[[\]]/g, ""), port: Number(port || 26379) })),
    sentinelUsername: searchParams.get("sentinel_username"),
    sentinelPassword: searchParams.get("sentinel_password"),
    sentinelCommandTimeout: 2000,
    ...(protocol === "rediss:" && { tls: {}, sentinelTLS: {}, enableTLSForSentinelMode: true }),
  };
}

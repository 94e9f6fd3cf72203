// Calls a command at a site, and prints the result.
import { randomUUID } from "node:crypto";
import { setTimeout as sleep } from "node:timers/promises";
import Redis from "ioredis";

async function call(redis, dst, cmd, json, exp = 30) {
  const ret = `answers.${randomUUID()}`;
  await redis.lpush("msgbus.system.local", JSON.stringify({ cmd, dst, json, ret, exp }));
  for (const deadline = Date.now() + (exp + 10) * 1000; Date.now() < deadline; ) {
    const popped = await redis.brpop(ret, 2).catch(() => sleep(1000)); // the library reconnects
    if (!popped) continue;
    const response = JSON.parse(popped[1]);
    if (response.err) throw new Error(`error ${response.err.code}: ${response.err.message}`);
    if (!("json" in response)) throw new Error("the result is not in `json`: decode `dat`");
    return response.json;
  }
  throw new Error("no response: is the gateway running?");
}

const [site, command, payload] = process.argv.slice(2);
if (!payload || !process.env.RMB_REDIS) {
  console.error("usage: RMB_REDIS=URL node client.mjs SITE COMMAND JSON");
  process.exit(2);
}
const redis = new Redis(process.env.RMB_REDIS, { maxRetriesPerRequest: 0 }); // a repeated LPUSH is a second request
redis.on("error", (error) => console.error(error.message));
try {
  console.log(JSON.stringify(await call(redis, site, command, JSON.parse(payload))));
} catch (error) {
  console.error(error.message);
  process.exitCode = 1;
}
redis.disconnect();

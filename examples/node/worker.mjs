// A crash-safe worker for the command `upper`: RMB_REDIS=URL node worker.mjs
import { createHash, randomUUID } from "node:crypto";
import { setTimeout as sleep } from "node:timers/promises";
import Redis from "ioredis";

async function handle(job) {
  console.log("job", job.id);
  if (job.seconds) await sleep(1000 * job.seconds); // stands for real work
  return job.text.toUpperCase();
}

if (!process.env.RMB_REDIS) throw new Error("set RMB_REDIS to the URL from `rmb-peer app add`");
const redis = new Redis(process.env.RMB_REDIS, { maxRetriesPerRequest: 0, keepAlive: 10_000 });
redis.on("error", (error) => console.error(error.message));
const command = "upper";
const seconds = process.env.LEASE_SECONDS ?? 30;
const lease = `rmb:lease:${randomUUID()}:1:${command}`;
let sha; // of the loaded script
let entry = ""; // the request that this worker holds
let stopping = false;

async function step(...args) {
  for (;;) {
    try {
      if (!sha) {
        const script = await redis.get("rmb:worker-script");
        if (!script) throw new Error("waiting for the gateway");
        sha = await redis.script("LOAD", script);
      }
      return await redis.evalshaBuffer(sha, 1, lease, ...args);
    } catch (error) {
      console.error(error.message);
      sha = null;
      if (stopping && !entry.length) return "";
      await sleep(1000);
    }
  }
}

async function respond() {
  let address;
  try {
    const request = JSON.parse(entry);
    address = { ref: request.ref, dst: request.src };
    return JSON.stringify({ ...address, json: await handle(request.json) });
  } catch (error) {
    return JSON.stringify({ ...address, err: { code: 500, message: String(error) } });
  }
}

for (const signal of ["SIGTERM", "SIGINT"]) process.on(signal, () => (stopping = true));
const renewal = setTimeout(() => step("renew", seconds).then(() => renewal.refresh()), (seconds * 1000) / 3);
entry = await step("next", seconds);
while (entry.length || !stopping) {
  if (!entry.length) {
    const wait = redis.brpoplpushBuffer(`msgbus.${command}`, lease, 2).catch(() => sleep(1000));
    entry = await step("next", seconds); // Redis runs it as soon as the wait ends
    await wait;
    continue;
  }
  const response = await respond();
  const next = stopping ? 0 : await step("next", seconds, createHash("sha1").update(entry).digest("hex"), response);
  if (next === 0) await step("finish", entry, response);
  entry = next || "";
  if (next === 0 && !stopping) entry = await step("next", seconds);
}
process.exit();

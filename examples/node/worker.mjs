// A crash-safe worker for the command `upper`: RMB_REDIS=URL node worker.mjs
import { createHash, randomUUID } from "node:crypto";
import { setTimeout as sleep } from "node:timers/promises";
import { connect } from "./connect.mjs";

async function handle(job) {
  console.log("job", job.id);
  if (job.seconds) await sleep(1000 * job.seconds); // stands for real work
  return job.text.toUpperCase();
}

if (!process.env.RMB_REDIS) throw new Error("set RMB_REDIS to the URL from `rmb-peer app add`");
const redis = connect(process.env.RMB_REDIS);
const renewals = connect(process.env.RMB_REDIS); // an upload must not delay them
const command = "upper";
const seconds = process.env.LEASE_SECONDS ?? 30;
const worker = randomUUID();
const lease = `rmb:lease:${worker}:1:${command}`;
let sha; // of the loaded script
let entry = ""; // the request that this worker holds
let stopping = false;

async function step(...args) {
  const connection = args[0] === "renew" ? renewals : redis;
  for (let tries = 20; ; ) {
    try {
      if (!sha) {
        const script = await connection.get("rmb:worker-script");
        if (!script) throw new Error("waiting for the gateway");
        sha = await connection.script("LOAD", script);
      }
      return await connection.evalshaBuffer(sha, 1, lease, ...args);
    } catch (error) {
      console.error(error.message);
      sha = null;
      if (connection.status === "ready") connection.disconnect(true); // reconnects: the primary may have changed
      if (stopping && !entry.length) return "";
      if (stopping && connection === redis && !--tries) process.exit(1);
      await sleep(1000);
    }
  }
}

async function respond() {
  let address;
  try {
    const request = JSON.parse(entry);
    address = { ref: request.ref, dst: request.src };
    const job = request.json ?? JSON.parse(Buffer.from(request.dat, "base64").toString() || "null");
    return JSON.stringify({ ...address, json: await handle(job) });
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
clearTimeout(renewal);
renewals.del(`rmb:alive:${worker}`, () => process.exit());

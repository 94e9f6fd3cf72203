// A crash-safe worker for the command `upper`: RMB_REDIS=URL node worker.mjs
import { randomUUID } from "node:crypto";
import { setTimeout as sleep } from "node:timers/promises";
import Redis from "ioredis";

async function handle(job) {
  console.log("job", job.id);
  await sleep(1000 * (job.seconds ?? 0)); // stands for real work
  return job.text.toUpperCase();
}

if (!process.env.RMB_REDIS) throw new Error("set RMB_REDIS to the URL from `rmb-peer app add`");
const redis = new Redis(process.env.RMB_REDIS).on("error", (error) => console.error(error.message));
const command = "upper";
const seconds = process.env.LEASE_SECONDS ?? 30;
const lease = `rmb:lease:${randomUUID()}:1:${command}`;

async function step(...args) {
  for (;;) {
    try {
      const script = await redis.get("rmb:worker-script");
      if (!script) throw new Error("waiting for the gateway");
      return await redis.eval(script, 1, lease, ...args);
    } catch (error) {
      console.error(error.message);
      await sleep(1000);
    }
  }
}

const renewal = setTimeout(() => step("renew", seconds).then(() => renewal.refresh()), (seconds * 1000) / 3);
for (;;) {
  const entry = await step("take", seconds);
  if (entry === "") {
    await redis.brpoplpush(`msgbus.${command}`, lease, 2).catch(() => sleep(1000));
    continue;
  }
  const request = JSON.parse(entry);
  const response = { ref: request.ref, dst: request.src };
  try {
    response.json = await handle(request.json);
  } catch (error) {
    response.err = { code: 500, message: String(error) };
  }
  await step("finish", entry, JSON.stringify(response));
}

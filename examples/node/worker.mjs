// A crash-safe worker for the command `upper`: RMB_REDIS=URL node worker.mjs
import { setTimeout as sleep } from "node:timers/promises";
import { serve } from "rmb-peer";

async function handle(job) {
  console.log("job", job.id);
  if (job.seconds) await sleep(1000 * job.seconds); // stands for real work
  return job.text.toUpperCase();
}

const stop = new AbortController();
for (const signal of ["SIGTERM", "SIGINT"]) process.on(signal, () => stop.abort());
await serve("upper", handle, { leaseSeconds: Number(process.env.LEASE_SECONDS ?? 30), signal: stop.signal });

// node library-workers.mjs COUNT: serves with that many handlers, which return their payload.
import { serve } from "rmb-peer";

process.stdin.on("end", () => process.exit()).resume();
await serve(process.env.COMMAND, (job) => job, { concurrency: Number(process.argv[2]) });

// node nats-worker.mjs URL CALLER_URL SUBJECT: echoes JSON. Prints a line once the caller's server can reach it.
import { setTimeout as sleep } from "node:timers/promises";
import { connect } from "@nats-io/transport-node";

const [url, callerUrl, subject] = process.argv.slice(2);
process.stdin.on("end", () => process.exit()).resume();
const connection = await connect({ servers: url });
connection.subscribe(subject, { callback: (_, message) => message.respond(JSON.stringify(message.json())) });
const caller = await connect({ servers: callerUrl });
while (!(await caller.request(subject, "0").catch(() => sleep(50))));
await caller.close();
console.log("ready");

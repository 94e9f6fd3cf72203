// node stored.mjs WAY NEAR FAR SITE: sends at NEAR and handles at FAR, as each line of standard input orders.
// WAY is "rmb-peer" or "jetstream". An order's value is what a sender waits for: "accepted", "handled" or "response".
import { EventEmitter, once } from "node:events";
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import { jetstream, jetstreamManager } from "@nats-io/jetstream";
import { connect } from "@nats-io/transport-node";
import { Client, serve } from "rmb-peer";

const [way, near, far, site] = process.argv.slice(2);
const [MESSAGES, CALLS, RESPONSES] = ["bench.send", "bench.call", "bench.response"];
const TEXT = "x".repeat(80);
const TIMEOUT_MS = 30_000;
const events = new EventEmitter().setMaxListeners(0);
const open = new Set();

function handled({ id }) {
  if (!open.delete(id)) throw new Error(`message ${id} came twice`);
  events.emit(id);
}

function ours() {
  const client = new Client(near);
  serve(MESSAGES, handled, { url: far, concurrency: 16 });
  serve(CALLS, (message) => message, { url: far, concurrency: 16 });
  return {
    send: (message) => client.send(site, MESSAGES, message),
    call: async (message) => handled(await client.call(site, CALLS, message)),
  };
}

// A message is stored at both leaf nodes, like a durable one. A call is stored at the far one, and its response is not.
async function theirs() {
  const [here, there] = await Promise.all([near, far].map((servers) => connect({ servers })));
  async function workQueue(name, input, handle) {
    const manager = await jetstreamManager(there, { domain: "far" });
    await manager.streams.add({ name, retention: "workqueue", ...input });
    await manager.consumers.add(name, { durable_name: name, ack_policy: "explicit" });
    const consumer = await jetstream(there, { domain: "far" }).consumers.get(name, name);
    await consumer.consume({ callback: (message) => (handle(message), message.ack()) });
  }
  function publisher(domain, subject) {
    const streams = jetstream(here, { domain });
    return (message) => streams.publish(subject, JSON.stringify(message), { msgID: message.id, timeout: TIMEOUT_MS });
  }
  here.subscribe(RESPONSES, { callback: (_, response) => handled(response.json()) });
  while (!(await jetstreamManager(here, { domain: "far" }).catch(() => sleep(50))));
  await (await jetstreamManager(here, { domain: "near" })).streams.add({ name: "outbox", subjects: [MESSAGES] });
  await workQueue("calls", { subjects: [CALLS] }, (request) => there.publish(RESPONSES, request.data));
  await workQueue("inbox", { sources: [{ name: "outbox", domain: "near" }] }, (message) => handled(message.json()));
  while (!(await (await jetstreamManager(here, { domain: "far" })).streams.info("calls").catch(() => sleep(50))));
  return { send: publisher("near", MESSAGES), call: publisher("far", CALLS) };
}

const { send, call } = way === "jetstream" ? await theirs() : ours();
const arrival = (id) => open.has(id) && once(events, id, { signal: AbortSignal.timeout(TIMEOUT_MS) });
let count = 0;
for await (const line of createInterface({ input: process.stdin })) {
  const { in_flight, value: until, duration_s } = JSON.parse(line);
  const latencies = [];
  const began = performance.now();
  async function keepSending() {
    do {
      const [id, sent] = [String(++count), performance.now()];
      open.add(id);
      await (until === "response" ? call : send)({ id, text: TEXT });
      if (until !== "accepted") await arrival(id);
      latencies.push((performance.now() - sent) / 1000);
    } while (performance.now() < began + 1000 * duration_s);
  }
  await Promise.all(Array.from({ length: in_flight }, keepSending));
  for (const id of open) await arrival(id);
  console.log(JSON.stringify({ took_s: (performance.now() - began) / 1000, latencies_s: latencies.sort((a, b) => a - b) }));
}
process.exit();

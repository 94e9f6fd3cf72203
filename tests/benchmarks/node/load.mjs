// node load.mjs CLIENT_MODULE URL SITE COMMAND: keeps calls in flight, as each line of standard input orders.
import { createInterface } from "node:readline";

const [module, url, site, command] = process.argv.slice(2);
const { Client } = await import(module);
const client = new Client(url);
const timeout = module === "rmb-peer" ? { timeoutSeconds: 30 } : 30;

for await (const line of createInterface({ input: process.stdin })) {
  const { in_flight, value, duration_s } = JSON.parse(line);
  const latencies = [];
  const began = performance.now();
  async function keepCalling() {
    do {
      const sent = performance.now();
      const result = await client.call(site, command, value, timeout);
      if (result.length !== value.length) throw new Error("the result is not the payload");
      latencies.push((performance.now() - sent) / 1000);
    } while (performance.now() < began + 1000 * duration_s);
  }
  await Promise.all(Array.from({ length: in_flight }, keepCalling));
  console.log(JSON.stringify({ took_s: (performance.now() - began) / 1000, latencies_s: latencies.sort((a, b) => a - b) }));
}
process.exit();

// Lets the conformance suite use the library: node driver.mjs call|serve
import { existsSync } from "node:fs";
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import { Client, Payload, RetryLater, RmbError, serve, ServiceError } from "rmb-peer";
import { map, of } from "rxjs";

let client;

async function created(path) {
  while (!existsSync(path)) await sleep(20, undefined, { ref: false });
}

function payloadOf(order) {
  if ("text" in order) return new Payload(order.text);
  return "bytes" in order ? Buffer.from(order.bytes, "base64") : order.json;
}

function optionsOf(order) {
  const cancellation = new AbortController();
  if (order.cancel_when) created(order.cancel_when).then(() => cancellation.abort());
  return {
    timeoutSeconds: order.timeout,
    signal: order.cancel_when && cancellation.signal,
    as: order.as,
    failFast: order.fail_fast,
    needWorker: order.need_worker,
    keepSeconds: order.keep,
    key: order.key,
    orderingKey: order.ordering_key,
  };
}

function failure(error) {
  console.error(error);
  const { code = null, mayHaveRun = null } = error instanceof RmbError ? error : {};
  return { error: { code, message: error.message, may_have_run: mayHaveRun } };
}

async function carryOut(order) {
  const { site, command } = order;
  const options = optionsOf(order);
  switch (order.op) {
    case "open":
      client = new Client(order.url);
      return {};
    case "close":
      await client?.close();
      return {};
    case "call": {
      const result = await client.call(site, command, payloadOf(order), options);
      return { result: order.as === "bytes" ? result.toString("base64") : (result ?? null) };
    }
    case "calls":
      return { results: await Promise.all(order.values.map((value) => client.call(site, command, value, options))) };
    case "many": {
      const outcomes = await client.callMany(order.sites, command, order.json, options);
      return { outcomes: outcomes.map((one) => ({ ...one, ...(one.error && failure(one.error)) })) };
    }
    case "send":
      return { uid: (await client.send(site, command, order.json, options)).uid };
  }
}

async function work(job, { caller, attempt }) {
  console.log("job", job.id);
  if (job.until) await created(job.until);
  switch (job.do) {
    case "json":
      return job.value;
    case "text":
      return new Payload(job.value);
    case "bytes":
      return Buffer.from(job.value, "base64");
    case "unencodable":
      return { id: 1n };
    case "unfinished":
      return (function* () {})();
    case "observable":
      return of(1).pipe(map(String));
    case "subscriber":
      return { subscribe() {} };
    case "caller":
      return caller;
    case "fail":
      throw new ServiceError(422, job.value);
    case "crash":
      throw new Error(job.value);
    case "retry":
      if (attempt === 1) throw new RetryLater("not yet", job.value);
      return attempt;
  }
}

if (process.argv[2] === "serve") {
  const stop = new AbortController();
  process.on("SIGTERM", () => stop.abort());
  const { CONCURRENCY, LEASE_SECONDS } = process.env;
  await serve("work", work, { concurrency: Number(CONCURRENCY), leaseSeconds: Number(LEASE_SECONDS), signal: stop.signal });
} else {
  for await (const line of createInterface({ input: process.stdin })) {
    console.log(JSON.stringify(await carryOut(JSON.parse(line)).catch(failure)));
  }
  await client?.close();
}

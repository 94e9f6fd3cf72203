// Lets the conformance suite use the library: node driver.mjs call|serve
import { once } from "node:events";
import { existsSync, readFileSync } from "node:fs";
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import { Client, FakeClient, Payload, RetryLater, RmbError, serve, ServiceError } from "rmb-peer";
import { map, of } from "rxjs";

const VALUES = {
  "time": () => new Date("2030-01-02T10:00+01:00"),
  "integer": () => 2n ** 63n - 1n,
  "half-emoji": () => ({ text: "a🙂".slice(0, -1) }),
  "long-half-emoji": () => ({ text: `${"a".repeat(5000)}🙂`.slice(0, -1) }),
  "oversized": () => Buffer.alloc(17 * 2 ** 20),
};

class Flaky extends Error {}

let client;
const ran = [];

async function where({ older_than_s, ...filters }, timeoutSeconds) {
  const rows = [];
  const seconds = (date) => date && Math.floor(date / 1000);
  for await (const row of client.where({ ...filters, olderThanSeconds: older_than_s, timeoutSeconds })) {
    rows.push({ ...row, since: seconds(row.since), due: seconds(row.due) });
  }
  return rows;
}

async function note(payload, { file }) {
  if (payload === "counts") payload = (await where({ states: ["delivered"] })).length;
  ran.push(file ? readFileSync(file, "utf8") : payload);
  if (payload === "fails") throw new ServiceError(422, "failed");
}

async function created(path) {
  while (!existsSync(path)) await sleep(20, undefined, { ref: false });
}

function payloadOf(order) {
  if ("value" in order) return VALUES[order.value]();
  if ("text" in order) return new Payload(order.text);
  return "bytes" in order ? Buffer.from(order.bytes, "base64") : order.json;
}

function optionsOf(order) {
  const cancellation = new AbortController();
  if (order.cancel_when) created(order.cancel_when).then(() => cancellation.abort());
  return {
    timeoutSeconds: order.timeout,
    signal: order.cancel_when && cancellation.signal,
    as: order.op === "send" ? undefined : order.as,
    failFast: order.fail_fast,
    needWorker: order.need_worker,
    keepSeconds: order.keep,
    key: order.key,
    replace: order.replace,
    supersede: order.supersede,
    file: order.file,
    inOrder: order.in_order,
    traceparent: order.traceparent,
    orderingKey: order.ordering_key,
    notBefore: order.not_before && new Date(order.not_before),
  };
}

function failure(error) {
  console.error(error);
  const { code = null, mayHaveRun = null, uid = null } = error instanceof RmbError ? error : {};
  return { error: { code, message: error.message, may_have_run: mayHaveRun, uid } };
}

async function carryOut(order) {
  const { site, command } = order;
  const options = optionsOf(order);
  switch (order.op) {
    case "open":
      client = order.url === "fake" ? new FakeClient({ manual: note }) : new Client(order.url);
      return {};
    case "close":
      await client?.close?.();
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
    case "cancel": {
      const results = order.uid ? await client.cancel(order.uid, options) : [await client.cancelKey(site, order.key, options)];
      return { results: results.map((one) => ({ ...one, may_have_run: one.mayHaveRun })) };
    }
    case "where":
      return { rows: await where(order.filters, order.timeout) };
    case "unawaited": {
      const start = (step) => carryOut({ ...order, ...step });
      return { outcomes: await Promise.all(order.steps.map(start)) };
    }
    case "due":
      await client.runScheduled(options.notBefore);
      return { ran: ran.splice(0) };
    case "send":
      return { uid: (await client.send(site, command, order.json, options)).uid };
  }
}

async function work(job, { caller, source, attempt, deadline, signal, traceparent, file }) {
  console.log("job", job.id);
  if (job.until) await created(job.until);
  if (job.block) Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 1000 * job.block);
  switch (job.do) {
    case "value":
      return VALUES[job.value]();
    case "deadline":
      return deadline / 1000;
    case "file":
      return console.log("file", job.id, file ? readFileSync(file, "utf8") : "none");
    case "trace":
      return traceparent;
    case "signal":
      if (!signal.aborted) await once(signal, "abort");
      return console.log("stopped", job.id);
    case "overrun":
      if (!signal.aborted) await once(signal, "abort");
      console.log("late", job.id);
      await created(job.release);
      return job.value ?? signal.throwIfAborted();
    case "hang":
      return new Promise(() => {});
    case "flaky":
      if (attempt < job.value) throw new Flaky("not yet");
      return attempt;
    case "json":
      return job.value;
    case "text":
      return new Payload(job.value);
    case "bytes":
      return Buffer.from(job.value, "base64");
    case "unencodable":
      return new Map([[1, 2]]);
    case "unfinished":
      return (function* () {})();
    case "observable":
      return of(1).pipe(map(String));
    case "subscriber":
      return { subscribe() {} };
    case "caller":
      return caller;
    case "source":
      return source;
    case "fail":
      throw new ServiceError(job.code ?? 422, job.value);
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
  const number = (name) => (process.env[name] ? Number(process.env[name]) : undefined);
  await serve("work", work, {
    concurrency: number("CONCURRENCY"),
    leaseSeconds: number("LEASE_SECONDS"),
    timeoutSeconds: number("TIMEOUT_SECONDS"),
    stopGraceSeconds: number("GRACE_SECONDS"),
    retryTimeouts: "RETRY_TIMEOUTS" in process.env,
    retryOn: [Flaky],
    maxAttempts: 2,
    signal: stop.signal,
  });
} else {
  for await (const line of createInterface({ input: process.stdin })) {
    console.log(JSON.stringify(await carryOut(JSON.parse(line)).catch(failure)));
  }
  await client?.close?.();
}

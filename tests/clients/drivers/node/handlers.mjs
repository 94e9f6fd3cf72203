// Serves and calls at porto, with options that the driver does not have.
import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:net";
import { setTimeout as sleep } from "node:timers/promises";
import { Client, serve } from "rmb-peer";

const client = new Client();

async function serving(command, handler, options, check) {
  const stop = new AbortController();
  const errors = [];
  const served = serve(command, handler, { ...options, signal: stop.signal, onError: (error) => errors.push(error) });
  await check(() => client.call("porto", command, 1, { timeoutSeconds: 600 }), errors);
  stop.abort();
  await served;
}

async function deadlineIsByTheWorkersClock() {
  const { now } = Date;
  Date.now = () => now() + 3_600_000;
  await serving("skewed", (_, { deadline }) => deadline - Date.now(), {}, async (call) => {
    assert(Math.abs((await call()) - 600_000) < 60_000);
  });
  Date.now = now;
}

function timeoutAbortsTheSignalAndFreesTheSlot() {
  let runs = 0;
  const handler = (_, { signal }) => (runs++ ? "second" : sleep(600_000, "first", { signal }));
  return serving("slow", handler, { timeoutSeconds: 0.1, retryOn: () => true }, async (call, errors) => {
    await assert.rejects(call(), { code: 504 });
    assert.equal(await call(), "second");
    assert.deepEqual(errors.map(({ code }) => code), [504]);
  });
}

function unencodableResultIsNotRetried() {
  return serving("odd", () => new Map([[1, 2]]), { retryOn: [Error] }, (call) => assert.rejects(call(), { code: 500 }));
}

async function lastingFailureIsReportedOnce() {
  const server = createServer((socket) => socket.once("data", () => socket.end("-ERR broken\r\n")).on("error", () => {}));
  await once(server.listen(0, "127.0.0.1"), "listening");
  await serving("none", String, { url: `127.0.0.1:${server.address().port}` }, async (_, errors) => {
    for (let attempt = 0; attempt < 3; attempt++) await once(server, "connection");
    assert.equal(errors.length, 1);
  });
  server.close();
}

await deadlineIsByTheWorkersClock();
await Promise.all([timeoutAbortsTheSignalAndFreesTheSlot(), unencodableResultIsNotRetried(), lastingFailureIsReportedOnce()]);
await client.close();

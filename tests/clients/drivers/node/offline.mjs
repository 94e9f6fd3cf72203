// Checks that need no network. second.cjs is a bundled copy of the library.
import assert from "node:assert/strict";
import * as own from "rmb-peer";
import { parseUrl } from "./node_modules/rmb-peer/dist/address.js";
import second from "./second.cjs";

const sent = (value) => own.runHandler((_, { bytes }) => bytes().toString(), value);

for (const [name, ...parameters] of [["RmbError", 1, ""], ["ServiceError", 1, ""], ["RetryLater"], ["Payload", ""], ["Client", "localhost"]]) {
  class Special extends own[name] {}
  assert(new second[name](...parameters) instanceof own[name]);
  assert(new Special(...parameters) instanceof second[name]);
  assert(new Special(...parameters) instanceof Special);
  for (const other of [new own[name](...parameters), null, undefined, 1]) assert(!(other instanceof Special));
  for (const other of [new Error(), null, undefined, 1]) assert(!(other instanceof own[name]));
}
assert.equal(await sent(new second.Payload(Buffer.from("%PDF"), "application/pdf")), "%PDF");

assert.equal(await sent({ ids: [-(2n ** 63n), 1n], text: "1" }), '{"ids":[-9223372036854775808,1],"text":"1"}');
assert.equal(await sent("🙂 C:\\ud83d"), '"🙂 C:\\\\ud83d"');
assert.equal(await sent("\\\ud83d\ud83d"), '"\\\\\ufffd\ufffd"');
assert.equal(await sent({ "\ude42": 1 }), '{"\ufffd":1}');
assert.equal(await sent(new own.Payload("\ud83d")), "\ufffd");
await assert.rejects(sent(2n ** 63n), { code: 400 });

const URLS = {
  "localhost:6380": { host: "localhost", port: 6380 },
  "shop:a:b@localhost/2": { host: "localhost", username: "shop", password: "a:b", db: 2 },
  "/run/redis.sock?db=3": { path: "/run/redis.sock", db: 3 },
  "unix://shop:a/b@/run/redis.sock": { path: "/run/redis.sock", password: "a/b" },
  "redis://localhost?password=a@b": { host: "localhost", password: "a@b" },
  "VALKEYS+sentinel://:1/2?@localhost,localhost:1/main/4": { password: "1/2?", db: 4 },
};
for (const [url, expected] of Object.entries(URLS)) {
  for (const [name, value] of Object.entries(expected)) assert.equal(parseUrl(url).options[name], value, url);
}
const { sentinels, options } = parseUrl("VALKEYS+sentinel://localhost,localhost:1/main/4");
assert.ok(sentinels.name === "main" && sentinels.options.tls && options.tls);
for (const query of ["ssl_cert_reqs=optional", "ssl_check_hostname=maybe", "ssl_keyfile=offline.mjs"]) {
  assert.deepEqual(parseUrl(`rediss://localhost?${query}`), parseUrl("rediss://localhost"));
}
await assert.rejects(own.serve("work", String, { url: "localhost:1", retryOn: TypeError }), /retryOn/);

const warnings = [];
process.on("warning", ({ name, message }) => name === "RmbWarning" && warnings.push(message));
const closed = new own.Client("localhost:1");
await closed.close();
for (const options of [{ delay: 5, key: "k", tracestate: "a=b", other: undefined }, { delay: 6, not_before: "six" }]) {
  await assert.rejects(closed.send("porto", "work", 1, options), { code: 499 });
}
await assert.rejects(closed.cancel("uid"), { code: 499, mayHaveRun: false });
await new Promise(setImmediate);
assert.deepEqual(warnings.map((text) => text.split('"')[1]), ["delay", "not_before"]);

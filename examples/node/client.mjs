// Calls commands at other sites. Import `Client` and share one object, or run this file.
import { randomUUID } from "node:crypto";
import { existsSync, realpathSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import { fileURLToPath } from "node:url";
import Redis from "ioredis";

function connect(url) {
  const options = { maxRetriesPerRequest: 0, keepAlive: 10_000 }; // a repeated LPUSH is a second request
  options.reconnectOnError = (error) => /^(READONLY|MASTERDOWN)/.test(error.message); // a former primary
  url = url.replace(/^unix:\/\/([^/]*)([^?]*)\??/, (_, login, path) => `redis://${login}localhost?path=${path.replaceAll("+", "%2B")}&`);
  const redis = new Redis(url, options);
  return redis.on("error", (error) => console.error(error.message)).on("connect", () => {
    let silent = 0; // seconds; `socketTimeout` would discard responses after a pause of this process
    const timer = setInterval(() => redis.commandQueue.length && ++silent > 8 && redis.stream.destroy(new Error("Redis is silent")), 1000);
    redis.stream.on("data", () => (silent = 0)).on("close", () => clearInterval(timer));
  });
}

export class Client {
  #ret = `answers.${randomUUID()}`;
  #calls = new Map(); // by `ref`
  #batch = [];
  #pushes;
  #pops;
  #clock;
  #closed = false;

  constructor(url) {
    this.#pushes = connect(url);
    this.#pops = connect(url);
    this.#receive();
  }

  async call(dst, cmd, json, exp = 30) {
    const ref = randomUUID();
    let timer;
    const response = await new Promise((resolve, reject) => {
      this.#calls.set(ref, { resolve, reject });
      timer = setTimeout(() => reject(new Error("no response: is the gateway running?")), (exp + 10) * 1000);
      this.#send({ ref, cmd, dst, ret: this.#ret, exp, json }).catch(reject);
    }).finally(() => {
      clearTimeout(timer);
      this.#calls.delete(ref);
    });
    if (response.err) throw new Error(`error ${response.err.code}: ${response.err.message}`);
    return "json" in response ? response.json : JSON.parse(Buffer.from(response.dat, "base64"));
  }

  close() {
    this.#closed = true;
    for (const call of this.#calls.values()) call.reject(new Error("the client is closed"));
    this.#pushes.disconnect();
    this.#pops.disconnect();
  }

  // The gateway's time, because this machine's clock may be wrong. It is read at most once a second.
  async #now() {
    const second = Math.floor(Date.now() / 1000);
    if (this.#clock?.second !== second) {
      this.#clock = { second, reading: Promise.all([this.#pushes.time(), this.#pushes.get("rmb:expiry-clock")]) };
    }
    const [[time], ahead] = await this.#clock.reading;
    return ahead === null ? 0 : Number(time) + Math.ceil(ahead) + 1;
  }

  async #send(request) {
    const text = JSON.stringify(request); // before the caller can change the payload
    const entry = `{"now":${await this.#now()},${text.slice(1)}`;
    const call = this.#calls.get(request.ref);
    if (call && this.#batch.push({ call, entry }) === 1) process.nextTick(() => this.#flush());
  }

  #flush() {
    while (this.#batch.length) {
      const batch = this.#batch.splice(0, 64);
      const pushed = this.#pushes.lpush("msgbus.system.local", batch.map(({ entry }) => entry));
      pushed.catch((error) => batch.forEach(({ call }) => call.reject(error)));
    }
  }

  async #receive() {
    let pop = () => this.#pops.blmpop(2, 1, this.#ret, "RIGHT", "COUNT", 64);
    while (!this.#closed) {
      try {
        const popped = await pop();
        for (const entry of popped?.[1] ?? []) {
          const response = JSON.parse(entry);
          this.#calls.get(response.ref)?.resolve(response);
        }
      } catch (error) {
        if (this.#closed) return;
        if (/unknown command .blmpop/.test(error.message)) { // Redis 6.2
          pop = () => this.#pops.brpop(this.#ret, 2).then((one) => one && [one[0], [one[1]]]);
          continue;
        }
        console.error(error.message);
        await sleep(1000); // the library reconnects
      }
    }
  }
}

if (existsSync(process.argv[1] ?? "") && realpathSync(process.argv[1]) === fileURLToPath(import.meta.url)) {
  const [site, command, ...payloads] = process.argv.slice(2);
  if (!payloads.length || !process.env.RMB_REDIS) {
    console.error("usage: RMB_REDIS=URL node client.mjs SITE COMMAND JSON...");
    process.exit(2);
  }
  const client = new Client(process.env.RMB_REDIS);
  await Promise.all(payloads.map(async (payload) => {
    try {
      console.log(JSON.stringify(await client.call(site, command, JSON.parse(payload))));
    } catch (error) {
      console.error(error.message);
      process.exitCode = 1;
    }
  }));
  client.close();
}

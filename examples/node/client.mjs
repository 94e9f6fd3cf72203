// Calls commands at other sites. Import `Client` and share one object, or run this file.
import { createHash, randomUUID } from "node:crypto";
import { existsSync, realpathSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import { fileURLToPath } from "node:url";
import { connect } from "./connect.mjs";

// Removes a batch that has been read. The SHA-1 of its oldest entry keeps a delayed command from removing another.
const REMOVE = "if redis.sha1hex(redis.call('LINDEX', KEYS[1], -1) or '') == ARGV[1] then redis.call('LTRIM', KEYS[1], 0, -1 - ARGV[2]) end return 1";

function explained(error) {
  if (error.name === "MaxRetriesPerRequestError") error.message = "no connection to Redis: is the gateway running?";
  return error;
}

export class Client {
  #ret = `answers.${randomUUID()}`;
  #calls = new Map(); // by `ref`
  #batch = [];
  #pushes;
  #reads;
  #clock;
  #closed = false;

  constructor(url) {
    this.#pushes = connect(url);
    this.#reads = connect(url);
    this.#receive();
  }

  async call(dst, cmd, json, exp = 30) {
    const ref = randomUUID();
    let timer;
    const response = await new Promise((resolve, reject) => {
      this.#calls.set(ref, { resolve, reject });
      timer = setTimeout(() => reject(new Error("no response: is the gateway running?")), (exp + 10) * 1000);
      this.#send({ ref, cmd, dst, ret: this.#ret, exp, json }).catch(reject);
    }).catch((error) => {
      throw explained(error);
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
    this.#reads.disconnect();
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
    const redis = this.#reads;
    while (!this.#closed) {
      try {
        const batch = await redis.lrangeBuffer(this.#ret, -64, -1);
        if (!batch.length) batch.push(await redis.blmoveBuffer(this.#ret, this.#ret, "RIGHT", "RIGHT", 2)); // leaves it in the list
        if (!batch[0]) continue;
        const digest = createHash("sha1").update(batch.at(-1)).digest("hex");
        await redis.eval(REMOVE, 1, this.#ret, digest, batch.length).finally(() => { // first, because the caller may exit
          for (const response of batch.reverse().map((entry) => JSON.parse(entry))) this.#calls.get(response.ref)?.resolve(response);
        });
      } catch (error) {
        if (this.#closed) return;
        console.error(explained(error).message);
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

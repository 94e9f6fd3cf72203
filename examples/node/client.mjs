// Calls a command at another site. In your own program, import `Client` from "rmb-peer".
import { existsSync, realpathSync } from "node:fs";
import { fileURLToPath } from "node:url";
import * as rmb from "rmb-peer";

export class Client {
  #client;

  constructor(url) {
    this.#client = new rmb.Client(url);
  }

  async call(dst, cmd, json, exp = 30) {
    const outcomes = this.#client.callMany(dst, cmd, json, { timeoutSeconds: Number(exp) || 30, explainTimeout: true, as: "text" });
    const [{ result, error }] = await outcomes.catch((error) => [{ error }]);
    if (error) throw new rmb.RmbError(error.code, `error ${error.code}: ${error.message}`, error.mayHaveRun);
    try {
      return JSON.parse(result); // whatever its content type
    } catch {
      return result || null;
    }
  }

  close() {
    return this.#client.close();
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
  await client.close();
}

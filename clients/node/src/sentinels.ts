// Asks all Sentinels at once for the primary, and ends the connections to a former one.
import type { Socket } from "node:net";
import type { Redis } from "ioredis";
import type { Place, SentinelSettings } from "./address.js";
import { dialling, type Open } from "./dialling.js";
import { messageOf } from "./errors.js";
import { createRedis, ONE_ATTEMPT, opened } from "./redis.js";

export const SENTINEL_MS = 2000;
const MINORITY_MS = 1000;

/** What one Sentinel knows. Each failover raises the epoch. */
interface Report {
  place: Place;
  epoch: number;
}

export class Sentinels {
  #chosen?: Report;
  #finding?: Promise<Report>;
  #sockets = new Set<Socket>();

  constructor(private readonly settings: SentinelSettings) {}

  async dial(open: Open): Promise<Socket> {
    this.#finding ??= this.#find().finally(() => (this.#finding = undefined));
    const socket = open((await this.#finding).place);
    this.#sockets.add(socket);
    return socket.once("close", () => this.#sockets.delete(socket));
  }

  /** Without a majority, the last choice counts as one more report. */
  async #find(): Promise<Report> {
    const { reports, problems } = await this.#askAll();
    if (this.#chosen && !this.#isSettled(reports)) reports.unshift(this.#chosen);
    if (!reports.length) throw new Error(`no Sentinel names the primary: ${problems.join("; ") || "no response"}`);
    const chosen = newest(reports);
    if (this.#chosen && !agree(this.#chosen, chosen)) this.#sockets.forEach((socket) => socket.destroy());
    this.#chosen = chosen;
    return chosen;
  }

  async #askAll(): Promise<{ reports: Report[]; problems: string[] }> {
    const { name, places, options } = this.settings;
    const brief = { ...options, ...ONE_ATTEMPT, enableReadyCheck: false };
    const clients = places.map((place) => createRedis(dialling({ ...brief, ...place })));
    const reports: Report[] = [];
    const problems: string[] = [];
    const timers: NodeJS.Timeout[] = [];
    await new Promise((resolve) => {
      timers.push(setTimeout(resolve, SENTINEL_MS));
      const note = (report: Report) => {
        reports.push(report);
        if (this.#isSettled(reports)) resolve(undefined);
        else timers.push(setTimeout(resolve, MINORITY_MS));
      };
      const requests = clients.map((client) => ask(client, name).then(note, (error) => problems.push(messageOf(error))));
      void Promise.all(requests).then(resolve);
    });
    timers.forEach(clearTimeout);
    for (const client of clients) client.disconnect();
    return { reports: [...reports], problems };
  }

  /** A failover needs a majority, so any majority includes a Sentinel that has taken part in the latest one. */
  #isSettled(reports: Report[]): boolean {
    const best = newest(reports);
    return 2 * reports.filter((one) => agree(one, best) || one.epoch < best.epoch).length > this.settings.places.length;
  }
}

/** During a failover, only the second command names the promoted replica. A login may lack the first. */
async function ask(sentinel: Redis, name: string): Promise<Report> {
  await opened(sentinel);
  const [state, address] = (await Promise.all([
    sentinel.call("sentinel", "master", name).catch(() => []),
    sentinel.call("sentinel", "get-master-addr-by-name", name),
  ])) as [string[], string[] | null];
  if (!address) throw new Error("the name in the URL is unknown");
  const epoch = Number(state[state.indexOf("config-epoch") + 1]) || 0;
  return { place: { host: address[0], port: Number(address[1]) }, epoch };
}

/** Among equal epochs, the most votes win. */
function newest(reports: Report[]): Report {
  const votes = (report: Report) => reports.filter((other) => agree(report, other)).length;
  return [...reports].sort((first, second) => second.epoch - first.epoch || votes(second) - votes(first))[0];
}

function agree({ place: first }: Report, { place: second }: Report): boolean {
  return first.host === second.host && first.port === second.port;
}

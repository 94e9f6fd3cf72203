// Renews a worker's lease, and fires the signals of its running handlers.
import type { Connection } from "./connection.js";
import { RmbError } from "./errors.js";
import type { Job } from "./job.js";

const CLOCK_AGE_MS_MAX = 10_000;
const CLOCK_LEAD_MS = 1500; // the step `clock` rounds up by one to two seconds
const CLOCK_TOLERANCE_MS = 2000;

export class Watch {
  readonly running = new Set<Job>();
  /** How far this machine's clock is ahead of the gateway's. */
  clockAheadMs = 0;
  #clockReadAt = -Infinity;

  constructor(private readonly connection: Connection, private readonly firstSlot: string, private readonly seconds: number) {}

  /** Sends its step at once. So it renews the lease even if the event loop is then blocked. */
  async check(): Promise<void> {
    const jobs = [...this.running];
    for (const job of jobs) {
      if (!job.signalled && Date.now() >= job.deadlineMs) job.fire(new RmbError(408, "the request's deadline has passed", true));
    }
    const slots = jobs.length ? jobs.map(({ slot }) => slot) : [this.firstSlot];
    const triples = jobs.length ? jobs.flatMap(tripleOf) : ["", "", 0];
    const cancelled = await this.connection.step<number[]>("watch", slots, this.seconds, ...triples);
    jobs.forEach((job, index) => {
      if (cancelled[index] && this.running.has(job)) job.fire(new RmbError(499, "the request was cancelled", true));
    });
    await this.readClock();
  }

  /** This also notices an upgrade of the gateway, which `renew` does not. */
  async readClock(): Promise<void> {
    if (performance.now() < this.#clockReadAt + CLOCK_AGE_MS_MAX) return;
    const before = Date.now();
    const gatewayMs = 1000 * (await this.connection.step<number>("clock", [this.firstSlot])) - CLOCK_LEAD_MS;
    this.#clockReadAt = performance.now();
    const nearestMs = Math.min(Math.max(gatewayMs, before), Date.now()); // a slow reply is no difference of the clocks
    const differs = gatewayMs > 0 && Math.abs(nearestMs - gatewayMs) > CLOCK_TOLERANCE_MS;
    this.clockAheadMs = differs ? nearestMs - gatewayMs : 0;
  }
}

function tripleOf({ address, signalled }: Job): (string | number)[] {
  const lateSeconds = signalled ? Math.floor((performance.now() - signalled.at) / 1000) : 0;
  return [address.dst ?? "", address.ref ?? "", lateSeconds];
}

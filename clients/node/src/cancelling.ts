// Cancels a sent message. Confirmations have no `ref`, so each cancellation polls a list of its own.
import { briefly, type Connection } from "./connection.js";
import { isPermanent, RmbError, unavailable } from "./errors.js";
import { Polling } from "./polling.js";
import type { Response } from "./receiver.js";

export const CANCELLATIONS = "msgbus.system.cancel";

const NOT_TAKEN = "the local gateway has not confirmed the cancellation in time; it stays queued";
const SILENT = "the site has not responded in time; an offline site gets the cancellation when it returns";

export interface CancelOptions {
  /** How long to wait for the sites to confirm. The default is 5. */
  timeoutSeconds?: number;
}

export interface CancelKeyOptions extends CancelOptions {
  /** Also free the key, so that a later message with it runs, even if you do not await this cancellation. */
  inOrder?: boolean;
}

/** What a cancellation did at one site. */
export interface CancelResult {
  uid: string | null;
  /** A twin id or a name. */
  site: string | number | null;
  /** Only "removed" means that no handler will get the message. */
  outcome: "removed" | "stopped" | "finished" | "not-found" | "unconfirmed" | "unknown";
  /** The reason for "unconfirmed". */
  detail: string | null;
  /** False only if the gateway says that no worker has had this or an earlier version of the key. The library always sets it. */
  mayHaveRun?: boolean;
}

export interface KeyTarget {
  key: string;
  dst: [string | number];
}

export type Target = { uid: string } | KeyTarget;

/** Pushes an entry behind the client's earlier requests, at most once. */
type Enqueue = (text: string, deadline: number) => Promise<void>;

type Confirmed = CancelResult | (Omit<CancelResult, "outcome"> & ({ outcome: "sent" } | { outcome: "invalid" }));

interface Confirmation {
  /** A gateway before 0.11.0 omits `may_have_run`. */
  results: (Confirmed & { may_have_run?: boolean })[];
  err?: Response["err"];
}

export class Cancellation extends Polling {
  constructor(connection: Connection, { timeoutSeconds = 5 }: CancelOptions) {
    super(connection, timeoutSeconds);
  }

  /** `refs` names the client's messages with the target's key that have no receipt. */
  async run(target: Target, refs: string[] = []): Promise<CancelResult[]> {
    await this.waitForGateway();
    await this.#push(JSON.stringify({ ...target, refs, confirm: this.list }));
    return this.#results("uid" in target ? target.uid : null);
  }

  /** Calls `enqueue` before its first `await`, so that no later send comes first. */
  async runInOrder({ key, dst }: KeyTarget, enqueue: Enqueue): Promise<CancelResult[]> {
    await enqueue(JSON.stringify({ dst, cancel: key, confirm: this.list, ret: this.list }), this.deadline);
    return this.#results(null);
  }

  async #results(uid: string | null): Promise<CancelResult[]> {
    const results = await this.#collect();
    await briefly(this.connection.command("del", this.list));
    if (results.length) return results.map(finalResult);
    return [{ uid, site: null, outcome: "unconfirmed", detail: NOT_TAKEN, mayHaveRun: true }];
  }

  async #push(entry: string): Promise<void> {
    try {
      await this.connection.step("cancel", [this.list], entry);
    } catch (error) {
      throw unavailable(error, true);
    }
  }

  async #collect(): Promise<Confirmed[]> {
    let results: Confirmed[] = [];
    while (!isComplete(results) && (await this.pause())) {
      try {
        results = latestResults(await this.connection.command<Buffer[]>("lrange", this.list, 0, -1));
      } catch (error) {
        if (!isPermanent(error)) continue;
        const { code, message } = unavailable(error);
        throw new RmbError(code, message, true);
      }
    }
    return results;
  }
}

/** Returns one result for each site. The newest entry comes first. */
function latestResults(entries: Buffer[]): Confirmed[] {
  const bySite = new Map<Confirmed["site"], Confirmed>();
  for (const entry of entries.reverse()) {
    for (const result of resultsIn(entry)) {
      const earlier = bySite.get(result.site);
      if (!earlier || earlier.outcome === "sent") bySite.set(result.site, result);
    }
  }
  return [...bySite.values()];
}

/** An entry is a confirmation, or the error of a rejected request. */
function resultsIn(entry: Buffer): Confirmed[] {
  const { results, err } = JSON.parse(entry.toString()) as Confirmation;
  if (err) return [{ uid: null, site: null, outcome: "invalid", detail: err.message }];
  return results.map(({ may_have_run, ...result }) => ({ ...result, mayHaveRun: may_have_run ?? true }));
}

function isComplete(results: Confirmed[]): boolean {
  return results.length > 0 && results.every(({ outcome }) => outcome !== "sent");
}

function finalResult(result: Confirmed): CancelResult {
  if (result.outcome === "sent") return { ...result, outcome: "unconfirmed", detail: SILENT, mayHaveRun: true };
  if (result.outcome !== "invalid") return result;
  throw new RmbError(400, result.detail!);
}

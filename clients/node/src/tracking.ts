// Asks the gateway for the state of one-way messages.
import { briefly, type Connection } from "./connection.js";
import { inRange, isPermanent, RmbError, unavailable } from "./errors.js";
import { Polling } from "./polling.js";
import type { Response } from "./receiver.js";

export const STATES = ["waiting", "scheduled", "delivered", "failed", "handled", "cancelled"] as const;

const QUERIES = "msgbus.system.where";
const ROWS_MAX = 1000;
/** After a first write, Redis runs a script even if it is out of memory. */
const PUSH = "redis.call('DEL', KEYS[2]) return redis.call('LPUSH', KEYS[1], ARGV[1])";
const NO_RESPONSE = "the local gateway has not responded: it is stopped, busy, or older than 0.12.0";

export type State = (typeof STATES)[number];

export interface WhereOptions {
  /** Only the latest version with this idempotency key, for each site. */
  key?: string;
  /** The default is "waiting", "scheduled", "delivered" and "failed", or all states for a `key`. */
  states?: readonly State[];
  /** Names or twin ids. The default is all sites. */
  sites?: readonly (string | number)[];
  command?: string;
  /** Only the messages that have been in their state for this long. */
  olderThanSeconds?: number;
  /** How long to wait for each page of rows. The default is 30. */
  timeoutSeconds?: number;
}

/** The state of a one-way message at one site. A text that does not apply is empty. */
export interface Row {
  /** Its name, or else its twin id. */
  site: string;
  state: State;
  /** When it got into that state, if that is known. */
  since: Date | null;
  /** The reason, for people. */
  why: string;
  /** What handlers have done with it, if it has failed or is cancelled. */
  work: "not run" | "failed" | "may be done" | "";
  key: string;
  uid: string;
  command: string;
  /** The time for which it is scheduled. */
  due: Date | null;
}

interface Page {
  rows: (Omit<Row, "since" | "due"> & { since: number | null; due: number | null })[];
  next: string | null;
  err?: Response["err"];
}

/** Returns the fields of the query. An ignored filter would give wrong rows, so an unknown option is an error. */
export function queryOf(options: WhereOptions) {
  const { key, states, sites, command, olderThanSeconds = 0, ...others } = options;
  if (Object.keys(others).some((name) => name !== "timeoutSeconds")) {
    throw new RmbError(400, "where takes an object with some of: key, states, sites, command, olderThanSeconds, timeoutSeconds");
  }
  if (key !== undefined && !key) throw new RmbError(400, "a key cannot be empty");
  return { key, states, sites, command, older_than_s: inRange("olderThanSeconds", olderThanSeconds, 0, 2 ** 53), limit: ROWS_MAX };
}

export async function* rowsOf(connection: Connection, options: WhereOptions): AsyncGenerator<Row, void> {
  const query = queryOf(options);
  for (let after: string | null = ""; after !== null; ) {
    const page: Page = await new PageRequest(connection, options.timeoutSeconds ?? 30).run({ ...query, after });
    if (page.err) throw new RmbError(page.err.code, page.err.message);
    for (const { site, state, since, why, work, key, uid, command, due } of page.rows) {
      yield { site, state, since: dateOf(since), why, work, key, uid, command, due: dateOf(due) };
    }
    after = page.next;
  }
}

class PageRequest extends Polling {
  async run(where: object): Promise<Page> {
    const entry = JSON.stringify({ where, ret: this.list });
    await this.waitForGateway();
    try {
      await this.connection.command("eval", PUSH, 2, QUERIES, this.list, entry);
    } catch (error) {
      throw unavailable(error);
    }
    const response = await this.#response();
    await briefly(response ? this.connection.command("del", this.list) : this.connection.command("lrem", QUERIES, 1, entry));
    if (!response) throw new RmbError(408, NO_RESPONSE);
    return JSON.parse(response.toString()) as Page;
  }

  async #response(): Promise<Buffer | undefined> {
    while (await this.pause()) {
      try {
        const response = await this.connection.command<Buffer | null>("lindex", this.list, 0);
        if (response) return response;
      } catch (error) {
        if (isPermanent(error)) throw unavailable(error);
      }
    }
  }
}

function dateOf(seconds: number | null): Date | null {
  return seconds ? new Date(1000 * seconds) : null;
}

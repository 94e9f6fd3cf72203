import { setMaxListeners } from "node:events";
import { types } from "node:util";
import type { CancelKeyOptions, CancelOptions, CancelResult, KeyTarget, Target } from "./cancelling.js";
import { inRange, RmbError } from "./errors.js";
import { Exchanges, isGroup, type WaitOptions } from "./exchanges.js";
import { recogniseAcrossBundles } from "./marks.js";
import { decode, type Format } from "./payload.js";
import type { Response } from "./receiver.js";
import { serverOf } from "./server.js";
import type { Row, WhereOptions } from "./tracking.js";

const SEND_OPTIONS: (keyof SendOptions)[] = ["keepSeconds", "key", "orderingKey", "notBefore", "replace", "supersede", "file", "timeoutSeconds", "signal", "traceparent"];
/** The options that get no warning, or no further one. OpenTelemetry injects the last two beside `traceparent`. */
const quietOptions = new Set([...SEND_OPTIONS, "tracestate", "baggage"]);

/** A site's name or twin id. */
export type Site = string | number;

export interface CallOptions extends WaitOptions {
  /** Fail at once if the site is offline. */
  failFast?: boolean;
  /** Fail if the command has no worker. */
  needWorker?: boolean;
  /** After the timeout, wait up to 10 seconds for the gateway's error 504, which names the cause. */
  explainTimeout?: boolean;
  /** How to read the result. By default, its content type decides. */
  as?: Format;
}

export interface SendOptions extends WaitOptions {
  /** How long the message may wait for its receiver. The default is seven days. */
  keepSeconds?: number;
  /** The receiver runs only the first message with this key. */
  key?: string;
  /** The message keeps its order only with those that have the same one. */
  orderingKey?: string;
  /** The message travels at once, and waits at its receiver until this time, which must be within `keepSeconds`. */
  notBefore?: Date;
  /** The message takes the place of the waiting one with its `key`. If that one has started, this one becomes a dead letter. */
  replace?: boolean;
  /** The message cancels the earlier ones with its `key`, and runs even if one of them has. It excludes `replace`. */
  supersede?: boolean;
  /** The path of a file of any size. A copy travels with the message. The timeout begins after the copy, and grows by 1 s per 10 MB. */
  file?: string;
}

export type Outcome<T> = { site: Site; result: T; error?: undefined } | { site: Site; result?: undefined; error: RmbError };

export interface Receipt {
  uid: string;
  stage: "accepted";
}

/** The methods of a `Client` that send. Code that takes this type can get a fake in a test. */
export type Caller = Pick<Client, "call" | "callMany" | "send">;

/** A `Caller` that can also cancel. */
export type Canceller = Caller & Pick<Client, "cancel" | "cancelKey">;

/** The method of a `Client` that asks where messages are. */
export type Tracker = Pick<Client, "where">;

/** Calls commands at other sites. Share one client: it opens two connections, at the first request. */
export class Client {
  static {
    recogniseAcrossBundles(this, "Client");
  }

  #exchanges: Exchanges;

  /** The default URL is in the variable `RMB_REDIS`. */
  constructor(url?: string) {
    this.#exchanges = new Exchanges(serverOf(url));
  }

  /** Resolves to the command's result, or rejects with an `RmbError`. */
  async call<T = unknown>(site: Site, command: string, payload?: unknown, options: CallOptions = {}): Promise<T> {
    if (isGroup(site) || Array.isArray(site)) throw new RmbError(400, "use callMany for a group or a list");
    const [response] = await this.#request(site, command, payload, options);
    return resultOf<T>(response, options);
  }

  /** Calls a list of sites, or a group such as "@shops". Resolves to one outcome for each site. */
  async callMany<T = unknown>(sites: readonly Site[] | Site, command: string, payload?: unknown, options: CallOptions = {}): Promise<Outcome<T>[]> {
    if (!isGroup(sites)) {
      if (options.signal) setMaxListeners(0, options.signal); // each site adds one
      const distinct = [...new Set([sites].flat())];
      return Promise.all(distinct.map((site) => outcomeOf(site, () => this.call<T>(site, command, payload, options))));
    }
    const responses = await this.#request(sites as string, command, payload, options);
    const ofGroup = responses.find((response) => response.member === undefined);
    if (ofGroup) throw errorOf(ofGroup);
    return Promise.all(responses.map((response) => outcomeOf(response.member!, () => resultOf<T>(response, options))));
  }

  /** Sends a durable one-way message to a site or a group. Resolves when your gateway has stored it. */
  async send(site: Site, command: string, payload?: unknown, options: SendOptions = {}): Promise<Receipt> {
    const receipts = await this.#exchanges.send(durableFields(site, command, options), payload, options, options.file);
    const failed = receipts.filter((receipt) => receipt.err);
    if (!failed.length) return { uid: receipts[0].uid!, stage: "accepted" };
    const error = errorOf(failed[0]);
    if (receipts.length === 1) throw error;
    throw new RmbError(error.code, `failed for ${failed.map(({ member }) => member).join(", ")}: ${error.message}`, true);
  }

  /** Cancels the message with a receipt's uid. Resolves to one result for each of its sites. */
  async cancel(uid: string, options: CancelOptions = {}): Promise<CancelResult[]> {
    return this.#exchanges.cancel(uidTarget(uid, options), options);
  }

  /** Cancels the messages to a site that have this key and no outcome yet. */
  async cancelKey(site: Site, key: string, options: CancelKeyOptions = {}): Promise<CancelResult> {
    const target = keyTarget(site, key);
    const [result] = await (options.inOrder ? this.#exchanges.cancelInOrder(target, options) : this.#exchanges.cancel(target, options));
    return result;
  }

  /**
   * Yields the state of this site's one-way messages, with a row for each message and site.
   * A message that moves on meanwhile can have a second row. No row does not mean that a message has not run.
   */
  where(options: WhereOptions = {}): AsyncGenerator<Row, void> {
    return this.#exchanges.where(options);
  }

  /** Fails the open requests with error 499, and closes the connections. */
  close(): Promise<void> {
    return this.#exchanges.close();
  }

  #request(dst: Site, cmd: string, payload: unknown, options: CallOptions): Promise<Response[]> {
    if ((options as SendOptions).notBefore != null) throw new RmbError(400, "a call cannot be scheduled: use send for notBefore");
    const tags = [options.failFast && "fail-fast", options.needWorker && "need-worker"].filter(Boolean);
    const waitsForReport = isGroup(dst) || options.explainTimeout;
    return this.#exchanges.run({ dst, cmd, tag: tags.join() || undefined }, payload, options, waitsForReport);
  }
}

/** Checks the arguments of `send`, and returns the fields of its request. */
export function durableFields(dst: Site, cmd: string, options: SendOptions) {
  if (Array.isArray(dst)) throw new RmbError(400, "send takes one site or one group");
  warnOfUnknown(options);
  const { keepSeconds = 7 * 86_400, key, orderingKey } = options;
  const keep = inRange("keepSeconds", keepSeconds, 1, 30 * 86_400);
  return { dst, cmd, keep, key, ordering_key: orderingKey, one_way: oneWay(options), receipt: "accepted" };
}

function warnOfUnknown(options: SendOptions): void {
  for (const [name, value] of Object.entries(options)) {
    if (value === undefined || quietOptions.has(name)) continue;
    quietOptions.add(name);
    process.emitWarning(`send ignores the unknown option "${name}"; its options are ${SEND_OPTIONS.join(", ")}`, "RmbWarning");
  }
}

/** A gateway without files rejects `file` here, but would ignore the field of that name. */
function oneWay({ notBefore, replace, supersede, file }: SendOptions): true | { not_before?: string; replace?: true; supersede?: true; file?: true } {
  const flags = { replace: replace || undefined, supersede: supersede || undefined, file: file != null || undefined };
  if (notBefore == null) return replace || supersede || flags.file ? flags : true;
  if (!types.isDate(notBefore) || Number.isNaN(notBefore.getTime())) throw new RmbError(400, "notBefore must be a valid Date");
  return { not_before: notBefore.toISOString(), ...flags };
}

export function uidTarget(uid: string, options: CancelKeyOptions): Target {
  if (options.inOrder) throw new RmbError(400, "inOrder needs a key: use cancelKey");
  if (!uid) throw new RmbError(400, "cancel needs the uid from a receipt");
  return { uid };
}

export function keyTarget(site: Site, key: string): KeyTarget {
  if (!key || isGroup(site)) throw new RmbError(400, "cancelKey needs one site and a key");
  const isTwinId = /^\d+$/.test(String(site));
  return { key, dst: [isTwinId ? Number(site) : site] };
}

function errorOf({ err, explanation, not_run, uid }: Response): RmbError {
  const message = explanation ? `${err!.message}: ${explanation}` : err!.message;
  return new RmbError(err!.code, message, !not_run, uid ?? explanation?.match(/`rmb-peer where (\S+)`$/)?.[1]);
}

function resultOf<T>(response: Response, options: CallOptions): T {
  if (response.err) throw errorOf(response);
  return decode(response, options.as) as T;
}

export async function outcomeOf<T>(site: Site, getResult: () => T | Promise<T>): Promise<Outcome<T>> {
  try {
    return { site, result: await getResult() };
  } catch (error) {
    if (error instanceof RmbError) return { site, error };
    throw error;
  }
}

// Converts between values and the payload fields of the Redis API.
import { messageOf, RmbError } from "./errors.js";

const BYTES_MAX = 16 * 2 ** 20;
const SHORT_FORM_MAX = 4096;

/** Text or bytes that are sent as they are, with a content type. */
export class Payload {
  constructor(
    readonly data: string | Uint8Array,
    readonly type = typeof data === "string" ? "text/plain" : "application/octet-stream",
  ) {}
}

export type Format = "json" | "text" | "bytes";

export interface PayloadFields {
  dat: string;
  shm?: string | null;
  json?: unknown;
}

/** Returns a message as JSON text. `undefined` is an empty payload. */
export function encode(fields: object, value: unknown = new Payload("")): string {
  if (value instanceof ArrayBuffer) value = new Uint8Array(value);
  if (value instanceof Uint8Array) value = new Payload(value);
  if (value instanceof Payload) {
    const dat = Buffer.from(limited(value.data)).toString("base64");
    return withField({ ...fields, ver: 1, shm: dat ? value.type : null }, `"dat":"${dat}"`);
  }
  const json = limited(jsonOf(value));
  const isCostly = typeof value === "object" && json.length > SHORT_FORM_MAX; // the gateway parses `json`, but not `dat`
  return isCostly ? encode(fields, new Payload(json, "application/json")) : withField(fields, `"json":${json}`);
}

/** Without a format, the content type decides. */
export function decode(fields: PayloadFields, format?: Format): unknown {
  const chosen = format ?? formatOf(fields.shm);
  if (chosen === "json" && "json" in fields) return fields.json;
  if (!fields.dat && (format ?? "json") === "json") return undefined;
  const bytes = Buffer.from(fields.dat, "base64");
  if (chosen === "bytes") return bytes;
  if (chosen === "text") return bytes.toString();
  try {
    return JSON.parse(bytes.toString());
  } catch {
    if (format) throw new RmbError(422, "the payload is not JSON: read it as text or bytes", true);
    return bytes;
  }
}

/** Recognises an Observable of RxJS. `subscribe` alone could be a method of a saved entity. */
export function isObservable(value: unknown): boolean {
  const methods = Object(value) as Record<string, unknown>;
  return typeof methods.subscribe === "function" && typeof methods.pipe === "function";
}

function withField(fields: object, text: string): string {
  return `${JSON.stringify(fields).slice(0, -1)},${text}}`;
}

function formatOf(type?: string | null): Format {
  if (!type || type.includes("json")) return "json";
  return type.startsWith("text/") ? "text" : "bytes";
}

function jsonOf(value: unknown): string {
  try {
    if (isObservable(value)) throw new TypeError("it is an Observable: await its lastValueFrom()");
    const text = JSON.stringify(value) as string | undefined;
    if (text === undefined) throw new TypeError(`it is a ${typeof value}`);
    const kind = text === "{}" && (value as Record<symbol, string | undefined>)[Symbol.toStringTag]; // such as a Map, a Blob or a Promise
    if (kind) throw new TypeError(`a ${kind} would be empty: pass its content`);
    return text;
  } catch (error) {
    throw new RmbError(400, `the payload cannot be written as JSON: ${messageOf(error)}`);
  }
}

function limited<T extends string | Uint8Array>(data: T): T {
  if (Buffer.byteLength(data) <= BYTES_MAX) return data;
  throw new RmbError(413, `the payload is too large: the limit is ${BYTES_MAX} bytes`);
}

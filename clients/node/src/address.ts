// Parses the Redis URLs of rmb-peer.
import { readFileSync } from "node:fs";
import type { ConnectionOptions } from "node:tls";
import type { RedisOptions } from "ioredis";
import { RmbError } from "./errors.js";

const SCHEME = /^(?:([a-z][\w+.-]*):\/\/)?(.*)$/is;
const KNOWN_SCHEME = /^(?:unix|(?:redis|valkey)(s)?(\+sentinel)?)?$/;
const HOST = String.raw`(?:\[[^\]@/?#]+\]|[^[\]@:/?#&;=,]*)(?::\d*)?`;
const QUERY = String.raw`(?:\?(.*\b(?:(?:sentinel_)?(?:username|password)|client_name)=.*|[^@]*))?`; // only these may hold an @
const SERVERS = new RegExp(`^(${HOST}(?:,${HOST})*)(/[^@?#]*)?${QUERY}(?:#[^@]*)?$`);
const SOCKET = /^()(\/[^?]*)(?:\?(.*))?$/;
const TLS_FILES = ["ssl_ca_certs", "ssl_certfile", "ssl_keyfile"];
const TLS_CHOICES: Record<string, RegExp | undefined> = {
  ssl_cert_reqs: /^(none|required)$/i,
  ssl_check_hostname: /^(true|yes|1|false|no|0)$/i,
};
const KNOWN_TLS = ": use only ssl_ca_certs, ssl_certfile and its ssl_keyfile, ssl_cert_reqs=none|required and ssl_check_hostname=true|false";
const NO_TLS = ", and nothing is encrypted: for TLS, use rediss://";

export interface Place {
  host: string;
  port: number;
}

export interface SentinelSettings {
  /** Their name for the primary. */
  name: string;
  places: Place[];
  options: RedisOptions;
}

export interface Address {
  options: RedisOptions;
  /** How many replicas must confirm a push, a lease and a response. */
  replicas: number;
  sentinels?: SentinelSettings;
}

export function parseUrl(url = process.env.RMB_REDIS): Address {
  if (!url) throw new RmbError(400, "start the program with `rmb-peer exec`, or set RMB_REDIS to the URL from `rmb-peer app add`");
  try {
    return parse(url.trim());
  } catch (error) {
    if (error instanceof RmbError) throw error; // any other can quote the password
    throw new RmbError(400, "invalid Redis URL: use the one from `rmb-peer app add`");
  }
}

function parse(url: string): Address {
  const [, written = "", rest] = SCHEME.exec(url)!;
  const scheme = written.toLowerCase();
  const [isKnown, secure, sentinel] = KNOWN_SCHEME.exec(scheme) ?? [];
  if (isKnown === undefined) throw invalid("it must begin with redis://, rediss://, valkey://, valkeys:// or unix://");
  const forms = scheme === "unix" ? [SOCKET] : scheme ? [SERVERS] : [SOCKET, SERVERS];
  const [login, hosts, path = "", search] = splitAtLogin(rest, forms);
  const [username, ...password] = login.split(":");
  const query = new URLSearchParams(search);
  const isSocket = scheme === "unix" || (!scheme && !hosts);
  const segments = isSocket ? [] : path.split("/").slice(1);
  const tls = tlsOptions(query, Boolean(secure));
  const options: RedisOptions = {
    username: unescaped(username) || (query.get("username") ?? undefined),
    password: unescaped(password.join(":")) || (query.get("password") ?? undefined),
    db: count(query.get("db") ?? segments[sentinel ? 1 : 0]),
    tls,
  };
  const replicas = count(query.get("replicas"));
  if (sentinel) return { options, replicas, sentinels: sentinelSettings(hosts, segments[0], query, tls) };
  const place = isSocket ? { path: unescaped(path) } : server(hosts, 6379);
  return { options: { ...options, ...place }, replicas };
}

/** A password may contain any character, so the login ends at the first `@` that an address follows. */
function splitAtLogin(text: string, forms: RegExp[]): string[] {
  let begin = 0;
  do {
    const address = forms.map((form) => form.exec(text.slice(begin))).find(Boolean);
    if (address) return [text.slice(0, Math.max(begin - 1, 0)), ...address.slice(1)];
    begin = text.indexOf("@", begin) + 1;
  } while (begin && !/[?&;][\w-]*password=/i.test(text.slice(0, begin))); // else that @ is in a mistyped parameter
  throw new SyntaxError();
}

function sentinelSettings(hosts: string, name: string, query: URLSearchParams, tls?: ConnectionOptions): SentinelSettings {
  if (!name) throw invalid("the primary's name must follow the Sentinels");
  return {
    name: unescaped(name),
    places: hosts.split(",").map((host) => server(host, 26379)),
    options: { username: query.get("sentinel_username") ?? undefined, password: query.get("sentinel_password") ?? undefined, tls },
  };
}

function tlsOptions(query: URLSearchParams, isSecure: boolean): ConnectionOptions | undefined {
  for (const [name, value] of [...query]) {
    if (!/^ssl_/i.test(name)) continue;
    const isFile = TLS_FILES.includes(name) && (name !== "ssl_keyfile" || query.get("ssl_certfile"));
    if (isSecure && (isFile || TLS_CHOICES[name]?.test(value))) continue;
    query.delete(name);
    console.warn(`rmb-peer: an ssl_ parameter of the Redis URL is ignored${isSecure ? KNOWN_TLS : NO_TLS}`);
  }
  if (!isSecure) return;
  const [ca, cert, key] = TLS_FILES.map((name) => {
    const file = query.get(name);
    try {
      return file ? readFileSync(file) : undefined;
    } catch {
      throw new RmbError(400, `cannot read the file that the Redis URL names in ${name}`);
    }
  });
  const options: ConnectionOptions = { ca, cert, key: key ?? cert };
  if (query.has("ssl_cert_reqs")) options.rejectUnauthorized = /required/i.test(query.get("ssl_cert_reqs")!);
  if (/^[fn0]/i.test(query.get("ssl_check_hostname") ?? "")) options.checkServerIdentity = () => undefined;
  return options;
}

/** A `%` that begins no escape stays. */
function unescaped(text: string): string {
  return text.replace(/(%[0-9a-f]{2})+/gi, (escapes) => decodeURIComponent(escapes));
}

function invalid(reason: string): RmbError {
  return new RmbError(400, `invalid Redis URL: ${reason}`);
}

function server(text: string, defaultPort: number) {
  const { hostname, port } = new URL(`redis://${text}`);
  return { host: hostname.replace(/[[\]]/g, ""), port: Number(port || defaultPort) };
}

function count(text?: string | null): number {
  if (/\D/.test(text ?? "")) throw new RangeError();
  return Number(text ?? 0);
}

// Parses the Redis URLs of rmb-peer.
import { readFileSync } from "node:fs";
import { isIP } from "node:net";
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

export interface Address {
  options: RedisOptions;
  /** How many replicas must confirm a push. */
  replicas: number;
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
  if (isSocket) options.path = unescaped(path);
  else if (sentinel) Object.assign(options, sentinelOptions(hosts, segments[0], query, tls));
  else Object.assign(options, server(hosts, 6379));
  if (tls && options.host) tls.servername = serverName(options.host);
  return { options, replicas: count(query.get("replicas")) };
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

function sentinelOptions(hosts: string, name: string, query: URLSearchParams, tls?: ConnectionOptions): RedisOptions {
  if (!name) throw invalid("the primary's name must follow the Sentinels");
  const sentinels = hosts.split(",").map((host) => server(host, 26379));
  const hasOneHost = sentinels.every(({ host }) => host === sentinels[0].host); // ioredis has one server name for all
  return {
    name: unescaped(name),
    sentinels,
    sentinelUsername: query.get("sentinel_username") ?? undefined,
    sentinelPassword: query.get("sentinel_password") ?? undefined,
    sentinelCommandTimeout: 2000,
    sentinelTLS: tls && { ...tls, servername: hasOneHost ? serverName(sentinels[0].host) : undefined },
    natMap: tls && withServerName,
    enableTLSForSentinelMode: Boolean(tls),
    updateSentinels: false, // it needs a further right
  };
}

/** ioredis passes this result for the primary's `host:port` to `tls.connect`. */
function withServerName(address: string) {
  const [, host, port] = /^(.*):(\d+)$/.exec(address)!;
  return { host, port: Number(port), servername: serverName(host) };
}

function tlsOptions(query: URLSearchParams, isSecure: boolean): ConnectionOptions | undefined {
  for (const [name, value] of query) {
    if (!/^ssl_/i.test(name)) continue;
    if (!isSecure) throw invalid("an ssl_ parameter needs rediss://");
    if (TLS_FILES.includes(name) || TLS_CHOICES[name]?.test(value)) continue;
    throw invalid(`TLS has only ${TLS_FILES.join(", ")}, ssl_cert_reqs=none|required and ssl_check_hostname=true|false`);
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
  if (key && !cert) throw invalid("ssl_keyfile needs ssl_certfile");
  const options: ConnectionOptions = { ca, cert, key: key ?? cert };
  if (query.has("ssl_cert_reqs")) options.rejectUnauthorized = /required/i.test(query.get("ssl_cert_reqs")!);
  if (/^[fn0]/i.test(query.get("ssl_check_hostname") ?? "")) options.checkServerIdentity = () => undefined;
  return options;
}

function serverName(host: string): string | undefined {
  return isIP(host) ? undefined : host;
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

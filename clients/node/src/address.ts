// Parses the Redis URLs of rmb-peer.
import { readFileSync } from "node:fs";
import type { RedisOptions } from "ioredis";
import { RmbError } from "./errors.js";

const URL_PARTS = /^(?:(unix|rediss?)(\+sentinel)?:\/\/)?(?:([^:/]*)(?::([^/]*))?@)?([^/?@]*)([^?]*)(?:\?(.*))?$/;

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
  const [, scheme, sentinel, username = "", password = "", hosts, path, search] = URL_PARTS.exec(url)!;
  const query = new URLSearchParams(search);
  const isSocket = scheme === "unix" || (!scheme && !hosts);
  const segments = isSocket ? [] : path.split("/").slice(1);
  const options: RedisOptions = {
    username: decodeURIComponent(username) || (query.get("username") ?? undefined),
    password: decodeURIComponent(password) || (query.get("password") ?? undefined),
    db: count(query.get("db") ?? segments[sentinel ? 1 : 0]),
    tls: scheme === "rediss" ? tlsOptions(query) : undefined,
  };
  if (isSocket) options.path = decodeURIComponent(path);
  else if (sentinel) Object.assign(options, sentinelOptions(hosts, segments[0], query, options.tls));
  else Object.assign(options, server(hosts, 6379));
  return { options, replicas: count(query.get("replicas")) };
}

function sentinelOptions(hosts: string, name: string, query: URLSearchParams, tls: RedisOptions["tls"]): RedisOptions {
  if (!name) throw new RmbError(400, "invalid Redis URL: the primary's name must follow the Sentinels");
  return {
    name: decodeURIComponent(name),
    sentinels: hosts.split(",").map((host) => server(host, 26379)),
    sentinelUsername: query.get("sentinel_username") ?? undefined,
    sentinelPassword: query.get("sentinel_password") ?? undefined,
    sentinelCommandTimeout: 2000,
    sentinelTLS: tls,
    enableTLSForSentinelMode: Boolean(tls),
    updateSentinels: false, // it needs a further right
  };
}

function tlsOptions(query: URLSearchParams): RedisOptions["tls"] {
  const [ca, cert, key] = ["ssl_ca_certs", "ssl_certfile", "ssl_keyfile"].map((name) => {
    const file = query.get(name);
    try {
      return file ? readFileSync(file) : undefined;
    } catch {
      throw new RmbError(400, `cannot read the file that the Redis URL names in ${name}`);
    }
  });
  return { ca, cert, key: key ?? cert };
}

function server(text: string, defaultPort: number) {
  const { hostname, port } = new URL(`redis://${text}`);
  return { host: hostname.replace(/[[\]]/g, ""), port: Number(port || defaultPort) };
}

function count(text?: string | null): number {
  if (/\D/.test(text ?? "")) throw new RangeError();
  return Number(text ?? 0);
}

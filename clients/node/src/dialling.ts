// Opens the TCP sockets of ioredis clients. By itself, ioredis follows the first Sentinel that responds.
import { createConnection, isIP, Socket } from "node:net";
import { connect as connectWithTls } from "node:tls";
import { AbstractConnector, type RedisOptions } from "ioredis";
import type { Place } from "./address.js";

export type Open = (place: Place) => Socket;

/** Returns options with which every address of a name is tried. `dial` can choose the server of each connection. */
export function dialling(options: RedisOptions, dial?: (open: Open) => Promise<Socket>): RedisOptions {
  class Connector extends AbstractConnector {
    #options: RedisOptions; // `duplicate` can change them

    constructor(current: unknown) {
      super((current as RedisOptions).disconnectTimeout ?? 0);
      this.#options = current as RedisOptions;
    }

    async connect(): Promise<Socket> {
      this.connecting = true;
      this.firstError = undefined;
      try {
        const { host, port } = this.#options;
        return dial ? await dial((place) => this.#open(place)) : this.#open({ host: host || "localhost", port: port! });
      } catch (error) {
        this.firstError = error as Error;
        return new Socket().destroy(); // after a rejection, ioredis would never reconnect
      }
    }

    #open(place: Place): Socket {
      if (!this.connecting) throw new Error("Connection is closed.");
      const { tls, family } = this.#options;
      const target = { ...place, family, autoSelectFamily: true };
      const servername = isIP(place.host) ? undefined : place.host;
      this.stream = tls ? connectWithTls({ ...target, servername, ...tls }) : createConnection(target);
      return this.stream.once("error", (error: Error) => (this.firstError = error));
    }
  }
  return { ...options, Connector };
}

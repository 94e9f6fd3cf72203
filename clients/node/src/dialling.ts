// Opens the TCP sockets of ioredis clients. By itself, ioredis follows the first Sentinel that responds.
import { createConnection, isIP, Socket } from "node:net";
import { connect as connectWithTls } from "node:tls";
import { AbstractConnector, type RedisOptions } from "ioredis";
import type { Place } from "./address.js";

export type Open = (place: Place) => Socket;

/** Returns options with which `dial` chooses the server of each connection. Every address of its name is tried. */
export function dialling(options: RedisOptions, dial: (open: Open) => Socket | Promise<Socket>): RedisOptions {
  class Connector extends AbstractConnector {
    constructor(current: unknown) {
      super((current as RedisOptions).disconnectTimeout ?? 0);
    }

    async connect(): Promise<Socket> {
      this.connecting = true;
      this.firstError = undefined;
      try {
        return await dial((place) => this.#open(place));
      } catch (error) {
        this.firstError = error as Error;
        return new Socket().destroy(); // after a rejection, ioredis would never reconnect
      }
    }

    #open(place: Place): Socket {
      if (!this.connecting) throw new Error("Connection is closed.");
      const target = { ...place, autoSelectFamily: true };
      const servername = isIP(place.host) ? undefined : place.host;
      this.stream = options.tls ? connectWithTls({ ...target, ...options.tls, servername }) : createConnection(target);
      return this.stream.once("error", (error: Error) => (this.firstError = error));
    }
  }
  return { ...options, Connector };
}

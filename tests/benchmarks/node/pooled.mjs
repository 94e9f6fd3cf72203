// The example of 0.5.0 has only a function, which blocks its connection. This gives each concurrent call its own.
import Redis from "ioredis";
import { call } from "./client.mjs";

export class Client {
  #idle = [];

  constructor(url) {
    this.url = url;
  }

  async call(...args) {
    const redis = this.#idle.pop() ?? new Redis(this.url, { maxRetriesPerRequest: 0 });
    const result = await call(redis, ...args);
    this.#idle.push(redis);
    return result;
  }
}

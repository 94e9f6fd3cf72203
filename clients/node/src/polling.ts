// The base of requests whose responses have no `ref`. Each polls a list of its own.
import { randomUUID } from "node:crypto";
import { setTimeout as sleep } from "node:timers/promises";
import type { Connection } from "./connection.js";
import { inRange, isPermanent, unavailable } from "./errors.js";

const FIRST_PAUSE_MS = 5;
const PAUSE_MS_MAX = 200;

export class Polling {
  protected readonly list = `rmb-call.lib.${randomUUID()}`; // the gateway lets lists with this prefix expire
  protected readonly deadline: number;
  #pauseMs = FIRST_PAUSE_MS;

  constructor(protected readonly connection: Connection, timeoutSeconds: number) {
    this.deadline = performance.now() + 1000 * inRange("timeoutSeconds", timeoutSeconds, 0.001, 86_400);
  }

  /** This also replaces a dead connection before the push. */
  protected async waitForGateway(): Promise<void> {
    for (;;) {
      try {
        return await this.connection.step("clock", [this.list]);
      } catch (error) {
        if (isPermanent(error) || !(await this.pause())) throw unavailable(error);
      }
    }
  }

  /** Returns false if the timeout had passed. */
  protected async pause(): Promise<boolean> {
    if (performance.now() >= this.deadline) return false;
    await sleep(this.#pauseMs);
    this.#pauseMs = Math.min(2 * this.#pauseMs, PAUSE_MS_MAX);
    return true;
  }
}

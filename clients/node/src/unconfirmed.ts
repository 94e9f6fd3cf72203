// A client's messages that have a key and no receipt. A cancellation by that key names them, or it could miss them.
import { RmbError } from "./errors.js";

const NAMED_MAX = 256;
/** How many are remembered although `send` has failed, because a gateway may still take them. */
const LEFT_MAX = 10_000;

export class Unconfirmed {
  #byKey = new Map<string, Set<string>>();
  #left: [string, string][] = [];

  /** Remembers a message while `sending` runs, and afterwards if it is still open. */
  async during<T>(key: string | undefined, ref: string, sending: Promise<T>): Promise<T> {
    if (!key) return sending;
    this.#byKey.set(key, (this.#byKey.get(key) ?? new Set<string>()).add(ref));
    try {
      const responses = await sending;
      this.#forget(key, ref);
      return responses;
    } catch (error) {
      if (!(error instanceof RmbError && error.mayHaveRun)) this.#forget(key, ref);
      else if (this.#left.push([key, ref]) > LEFT_MAX) this.#forget(...this.#left.shift()!);
      throw error;
    }
  }

  refs(key: string): string[] {
    return [...(this.#byKey.get(key) ?? [])].slice(-NAMED_MAX);
  }

  #forget(key: string, ref: string): void {
    const refs = this.#byKey.get(key)!;
    refs.delete(ref);
    if (!refs.size) this.#byKey.delete(key);
  }
}

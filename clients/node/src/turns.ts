// Keeps a client's messages and cancellations in order while the file of one is being copied.

export class Turns {
  #last = new Map<string, Promise<void>>();

  /**
   * Starts `work` after the earlier turns that share a name, such as a key; without any, in this tick.
   * Slow work holds up the later turns until it calls `end`. Other work must take its place before its first `await`.
   */
  async take<T>(names: string[], isSlow: boolean, work: (end: () => void) => Promise<T>): Promise<T> {
    const earlier = names.flatMap((name) => this.#last.get(name) ?? []);
    let end = () => {};
    if (!isSlow && !earlier.length) return work(end);
    const ended = new Promise<void>((resolve) => (end = resolve));
    for (const name of names) this.#last.set(name, ended);
    void ended.then(() => names.forEach((name) => this.#last.get(name) === ended && this.#last.delete(name)));
    await Promise.all(earlier);
    try {
      const result = work(end);
      if (!isSlow) end();
      return await result;
    } finally {
      end();
    }
  }
}

// The options of `serve`.
import { format } from "node:util";
import { inRange, RmbError } from "./errors.js";
import type { RetryOn, Service } from "./handling.js";

export interface ServeOptions {
  /** The default is in the variable `RMB_REDIS`. */
  url?: string;
  /** How many handlers run at once. The default is 1, which keeps the order of the requests. */
  concurrency?: number;
  /** Another worker gets the requests if this process is silent for so long. The default is 30. */
  leaseSeconds?: number;
  /** Stops the worker, after its running handlers have finished. */
  signal?: AbortSignal;
  /** After this time, the caller gets error 504 and the request's signal aborts. By default, there is no limit. */
  timeoutSeconds?: number;
  /** At the timeout, only abort the signal. If the handler then throws, retry the request; if it returns, that is the result. */
  retryTimeouts?: boolean;
  /**
   * How long a stop waits for a handler whose request's signal has aborted; it can be `Infinity`.
   * By default, a stop abandons only a handler whose `timeoutSeconds` have passed, after 25 seconds.
   */
  stopGraceSeconds?: number;
  /** The errors that count as `RetryLater`: a list of classes, or a predicate. */
  retryOn?: RetryOn;
  /** At this attempt, a retried error is final. By default, there is no limit. */
  maxAttempts?: number;
  /** Gets the exceptions of handlers and the failures of Redis. The default prints them. */
  onError?: (error: unknown) => void;
}

export function serviceOf(command: string, handler: Service["handler"], options: ServeOptions): Service {
  const retryOn = options.retryOn ?? [];
  const isClass = typeof retryOn === "function" && (retryOn.prototype === Error.prototype || retryOn.prototype instanceof Error);
  const isValid = !isClass && [retryOn].flat().every((one) => typeof one === "function");
  if (!isValid) throw new RmbError(400, "retryOn must be an array of error classes, or a predicate");
  return {
    handler,
    retryOn,
    retryTimeouts: options.retryTimeouts ?? false,
    maxAttempts: inRange("maxAttempts", options.maxAttempts ?? Infinity, 1, Infinity),
    onError: options.onError ?? ((error) => console.error(`${command}:`, logText(error))),
  };
}

/** An error may quote a caller's text, so further lines are indented, and control characters are escaped. */
function logText(error: unknown): string {
  return format(error instanceof RmbError ? error.message : error)
    .replace(/(?![\n\t])[\p{Cc}\p{Cf}\p{Zl}\p{Zp}]/gu, (control) => `\\u{${control.codePointAt(0)?.toString(16)}}`)
    .replaceAll("\n", "\n  ");
}

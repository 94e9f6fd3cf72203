// Checks a message's file before its handler runs. A handler that succeeded without it would lose the file.
import { closeSync, fstatSync, openSync } from "node:fs";
import { messageOf, RmbError } from "./errors.js";

const ADVICE = "retry the dead letter at the sender. If all files fail, first give the worker the group of the gateway's directory `files`, and mount that at the same path in a container";

/** Returns the error for a file that cannot be opened, or has another size. It blocks, so that handlers start in order. */
export function fileError(path: string, size: number): RmbError | undefined {
  let cause;
  try {
    const found = openedSize(path);
    if (found === size) return undefined;
    cause = `${path} has ${found} bytes instead of ${size}`;
  } catch (error) {
    cause = messageOf(error);
  }
  return new RmbError(415, `the worker cannot read the file (${cause}): ${ADVICE}`, true);
}

function openedSize(path: string): number {
  const descriptor = openSync(path, "r");
  try {
    return fstatSync(descriptor).size;
  } finally {
    closeSync(descriptor);
  }
}

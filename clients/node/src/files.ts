// Hands the file of a durable message over to the gateway, as a copy in the directory that the gateway names.
import { promises as fs, statSync } from "node:fs";
import { dirname } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import type { Connection } from "./connection.js";
import { isPermanent, messageOf, replyCode, RmbError, unavailable } from "./errors.js";

/** The speed at which a slow gateway hashes and syncs a file. A timeout grows by the time that this takes. */
export const CHECKED_BYTES_PER_SECOND = 10_000_000;

const FILES_OUT = "rmb:files-out";
const FIRST_START_MS = 3000; // a new gateway names its directory just after its Redis has started
const PAUSE_MS = 200;
const STEP_BYTES = 2 ** 20;
const RESERVE_BYTES_MAX = 4 * 2 ** 30;

const NO_FILES = "no gateway that takes files has run on this Redis: start it, or upgrade it to 0.11.0. With your own Redis, or as root in a home directory, also set `files`";
const NO_RIGHT = `this Redis user may not read ${FILES_OUT}: upgrade the gateway to 0.11.0, or allow the user that key`;
const NO_ACCESS = "set the gateway's `files` to a directory with this user's group and mode 2750, and restart the gateway. A container must mount it at the same path";

/** Throws if the work is no longer wanted. */
type Check = () => void;

/** Returns the directory in which the gateway takes files. It waits for a restarting gateway. */
export async function outDirectory(connection: Connection, timeoutMs: number, check: Check): Promise<string> {
  const deadline = performance.now() + timeoutMs;
  let emptyUntil = Infinity;
  for (;; await sleep(PAUSE_MS)) {
    check();
    const found = await connection.command<Buffer | null>("get", FILES_OUT).catch((error: unknown) => {
      if (replyCode(error) === "NOPERM") throw notSent(403, NO_RIGHT);
      if (isPermanent(error) || performance.now() >= deadline) throw unavailable(error);
    });
    if (found) return found.toString();
    if (found === undefined) continue;
    emptyUntil = Math.min(emptyUntil, deadline, performance.now() + FIRST_START_MS);
    if (performance.now() >= emptyUntil) throw notSent(501, NO_FILES);
  }
}

/** Returns the size of a file that is to be sent. */
export function sizeOf(file: string): number {
  let status;
  try {
    status = statSync(file);
  } catch (error) {
    throw unreadable(error);
  }
  if (!status.isFile()) throw new RmbError(400, `${file} is not a regular file: write its content to one, or pack it into an archive`);
  return status.size;
}

export async function copyFile(source: string, copy: string, size: number, check: Check): Promise<void> {
  if (!fs.statfs) throw notSent(501, "sending a file needs Node 18.15 or later: upgrade Node");
  const directory = dirname(copy);
  try {
    await checkRoom(directory, size);
    const target = await fs.open(copy, "wx");
    try {
      await target.chmod(0o644); // the gateway may be another user; the directory keeps the rest out
      for await (const chunk of chunksOf(source)) {
        check();
        await checkRoom(directory, size); // other programs write too
        await target.writeFile(chunk);
        size = Math.max(0, size - chunk.length);
      }
    } finally {
      await target.close();
    }
  } catch (error) {
    if (error instanceof RmbError) throw error;
    if (["ENOSPC", "EDQUOT"].includes((error as NodeJS.ErrnoException).code ?? "")) throw noRoom(directory);
    throw notSent(403, `cannot write to ${directory} (${messageOf(error)}): ${NO_ACCESS}`);
  }
}

async function* chunksOf(source: string): AsyncGenerator<Buffer> {
  let file, before, after;
  try {
    file = await fs.open(source);
    before = await file.stat();
    for (const buffer = Buffer.allocUnsafe(STEP_BYTES); ;) { // the caller writes a chunk before it takes the next
      const { bytesRead } = await file.read(buffer, 0, STEP_BYTES);
      if (!bytesRead) break;
      yield buffer.subarray(0, bytesRead);
    }
    after = await file.stat();
  } catch (error) {
    throw unreadable(error);
  } finally {
    await file?.close();
  }
  if (after.size !== before.size || after.mtimeMs !== before.mtimeMs) {
    throw new RmbError(400, `${source} has changed while it was copied: finish the file first, or send a copy of it`);
  }
}

/** Rejects what the gateway would reject, before the copy takes the room that Redis needs. */
async function checkRoom(directory: string, size: number): Promise<void> {
  const { bsize, blocks, bavail } = await fs.statfs(directory);
  if (!blocks) return; // some network shares report no size
  const reserve = Math.min((blocks * bsize) / 10, RESERVE_BYTES_MAX);
  const sizeMax = Math.floor((blocks * bsize - reserve) / 2);
  if (size > sizeMax) {
    throw notSent(507, `the disk of ${directory} takes files of at most ${sizeMax} bytes: set the gateway's \`files\` to a directory on a larger disk`);
  }
  if (size > bavail * bsize - reserve) throw noRoom(directory);
}

function unreadable(error: unknown): RmbError {
  return new RmbError(400, `cannot read the file: ${messageOf(error)}`);
}

function noRoom(directory: string): RmbError {
  return notSent(429, `the disk of ${directory} has no room for the file: free some, or send it again later`);
}

function notSent(code: number, reason: string): RmbError {
  return new RmbError(code, `the message was not sent: ${reason}`);
}

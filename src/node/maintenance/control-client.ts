/** A command's side of control-socket.ts. */
import { existsSync, lstatSync, statSync } from "node:fs";
import { z } from "zod";
import { discard } from "#common/discard.ts";
import { withSocketPath } from "#common/process/socket-path.ts";
import { OLDEST_RELEASE } from "#common/protocol/limits.ts";
import type { DataDirectory } from "#node/datadir/data-directory.ts";

const failureSchema = z.object({ error: z.string(), code: z.string().optional() });

/** The response to GET /address. */
const identitySchema = z.object({ directoryInode: z.string() });

/** What a node's hello tells about its site. Ids are in hexadecimal, and `members` are the addresses of a cluster's live nodes. */
export interface SiteIdentity {
  readonly instance: string;
  readonly startId: string;
  readonly members: readonly string[];
}

/** The response to GET /site. `allMembers` includes the stopped nodes. */
const siteSchema = z.object({ instance: z.string(), startId: z.string(), members: z.array(z.string()), allMembers: z.array(z.string()) });
export type NodeSite = z.infer<typeof siteSchema>;

/** Follows the name of a node that is older than the release before this one. */
export const NODE_TOO_OLD = `is too old for this command; install kiseki ${OLDEST_RELEASE}, and restart it`;

/** Returns null if no node responds. @throws Error, one line */
export async function askSite(directory: DataDirectory, signal: AbortSignal): Promise<NodeSite | null> {
  const response = await askNode(directory, "/site", { method: "GET", signal });
  if (response?.status === 404) throw await errorOf(directory, response);
  return response?.ok === true ? siteSchema.parse(await response.json()) : null;
}

/** Sends a POST, unless `init` has another method. null: no node runs, or it has not responded. @throws Error, one line */
export async function askNode(directory: DataDirectory, path: string, init: BunFetchRequestInit = {}): Promise<Response | null> {
  if (!existsSync(directory.control)) return null;
  await requireOwnSocket(directory, init.signal ?? null);
  return await send(directory, path, init);
}

function send({ control }: DataDirectory, path: string, init: BunFetchRequestInit): Promise<Response | null> {
  const ask = (unix: string): Promise<Response> => fetch(`http://kiseki${path}`, { method: "POST", timeout: false, ...init, unix });
  // A killed node leaves its socket behind. Bun reports a failed connection as a TypeError.
  return withSocketPath(control, ask).catch((error: unknown) => discard(error, TypeError) ?? null);
}

/** A copy that is made of links, as by cp -al, has the socket of the original's node. @throws Error, one line */
async function requireOwnSocket(directory: DataDirectory, signal: AbortSignal | null): Promise<void> {
  const socket = lstatSync(directory.control, { throwIfNoEntry: false });
  if (socket === undefined || (socket.nlink <= 1 && !socket.isSymbolicLink())) return;
  const response = await send(directory, "/address", { method: "GET", signal });
  if (response === null || (response.ok && identitySchema.parse(await response.json()).directoryInode === inodeOf(directory))) return;
  throw new Error(`${directory.control}: is linked with another directory, whose node it may reach; delete this file in the copy`);
}

export function inodeOf({ path }: DataDirectory): string {
  return String(statSync(path, { bigint: true }).ino);
}

/** The error for a response that is not ok. A refused change reads the same as in the command's own process. */
export async function errorOf(directory: DataDirectory, response: Response): Promise<Error> {
  if (response.status === 404) return new Error(`${directory.path}: its storage node ${NODE_TOO_OLD}`);
  const { error, code } = failureSchema.parse(await response.json());
  return response.status === 400 ? Object.assign(new Error(error), { code }) : new Error(`${directory.path}: ${error}`);
}

/** The values of a response in JSON lines. They end without an error if the connection is lost. */
export async function* jsonLines(body: ReadableStream<Uint8Array>): AsyncGenerator<unknown> {
  const decoder = new TextDecoder();
  let rest = "";
  try {
    for await (const part of body) {
      const lines = (rest + decoder.decode(part, { stream: true })).split("\n");
      rest = lines.pop() ?? "";
      for (const line of lines) yield JSON.parse(line);
    }
  } catch (error) {
    // The caller knows whether the last line was due.
    discard(error, TypeError);
  }
}

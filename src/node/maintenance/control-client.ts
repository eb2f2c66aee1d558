/** A command's side of control-socket.ts. */
import { existsSync } from "node:fs";
import { z } from "zod";
import { withSocketPath } from "#common/process/socket-path.ts";
import type { DataDirectory } from "#node/datadir/data-directory.ts";

const failureSchema = z.object({ error: z.string(), code: z.string().optional() });

/** Sends a POST, unless `init` has another method. null: no node runs, or it has not responded. */
export async function askNode(directory: DataDirectory, path: string, init: BunFetchRequestInit = {}): Promise<Response | null> {
  if (!existsSync(directory.control)) return null;
  const send = (unix: string): Promise<Response> => fetch(`http://kiseki${path}`, { method: "POST", timeout: false, ...init, unix });
  // A killed node leaves its socket behind.
  return await withSocketPath(directory.control, send).catch(() => null);
}

/** The error for a response that is not ok. A refused change reads the same as in the command's own process. */
export async function errorOf(directory: DataDirectory, response: Response): Promise<Error> {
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
  } catch {
    // The caller knows whether the last line was due.
  }
}

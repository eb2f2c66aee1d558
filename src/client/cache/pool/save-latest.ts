/** Replaces small files in the cache directory off the request loop, which must not wait for a disk that hangs. */
import { replaceFile } from "#common/process/replace-file.ts";

/** The running replacement of each path, and the text that is to follow it. */
const running = new Map<string, { next: string | null; done: Promise<void> }>();

/** Replaces the file. Calls during a write coalesce into one further write of the newest text. @throws the system's error */
export function saveLatest(path: string, text: string): Promise<void> {
  const state = running.get(path) ?? { next: null, done: Promise.resolve() };
  state.next = text;
  if (running.has(path)) return state.done;
  running.set(path, state);
  // Several processes may replace one file.
  const temporary = `${path}.${process.pid}`;
  const write = async (): Promise<void> => {
    try {
      for (let { next } = state; next !== null; { next } = state) {
        state.next = null;
        await replaceFile(path, next, temporary);
      }
    } finally {
      running.delete(path);
    }
  };
  state.done = write();
  return state.done;
}

/** Resolves when no replacement is running: to be awaited before a pool is wiped. */
export async function replacementsDone(): Promise<void> {
  while (running.size > 0) await Promise.allSettled([...running.values()].map(({ done }) => done));
}

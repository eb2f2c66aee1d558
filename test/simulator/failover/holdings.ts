/** The state that a mount holds through a recovery, and the ways in which a rival on another mount tries to take it. */
import { OpenFlag } from "#client/fs/posix/vfs.ts";
import { type Application, brief, CallError } from "../application.ts";
import { Write } from "../checks.ts";

/** Small enough to need no chunk, which keeps a run with dozens of mounts cheap. */
const RECORD_BYTES = 100;

/** The steps, in their order. No call in them may fail. */
export interface Holding {
  /** The holder buffers a change, just before the fault. */
  buffer?(): Promise<void>;
  /** The rival acts as soon as its own mount is back. */
  contend(): Promise<void>;
  /** The holder continues after all mounts are back. */
  finish(): Promise<void>;
}

/** `path` does not exist yet. */
type Acquire = (holder: Application, rival: Application, path: string) => Promise<Holding>;

function expectText(reader: Application, rule: string, found: string, expected: string): void {
  if (found !== expected) reader.world.history.find(rule, `${reader} read ${brief(found)}, expected ${brief(expected)}`);
}

/** A handler that turns the failure with this code into a result. */
function orCode(code: string): (error: unknown) => string {
  return (error) => {
    if (error instanceof CallError && error.code === code) return code;
    throw error;
  };
}

/** SHARE-8. The rival either waits for the lock from the start, or asks for it when it is back. */
const lock: Acquire = async (holder, rival, path) => {
  const kind = holder.random.pick(["flock", "fcntl"] as const);
  await holder.writeFile(path, "unlocked");
  const [held, wanted] = [await holder.open(path, OpenFlag.O_RDWR), await rival.open(path, OpenFlag.O_RDWR)];
  await holder.lock(held, kind, "write");
  let isHeld = true;
  const take = async (waits: boolean): Promise<void> => {
    await rival.lock(wanted, kind, "write", waits);
    if (isHeld) rival.world.history.find("a lock is lost", `${rival} got the ${kind} lock of ${holder}`);
  };
  const waiting = holder.random.chance(0.3) ? take(true) : null;
  return {
    contend: async () => {
      if (waiting === null) await take(false).catch(orCode("EAGAIN"));
    },
    finish: async () => {
      const { text } = new Write(holder, RECORD_BYTES);
      await holder.write(held, text);
      isHeld = false;
      await holder.close(held);
      await (waiting ?? take(true));
      expectText(rival, "an update under a lock is lost", await rival.read(wanted), text);
      await rival.close(wanted);
    },
  };
};

/** SHARE-10. Both mounts have written to the file, so the holder buffers under a range and not under an exclusive lease. */
const range: Acquire = async (holder, rival, path) => {
  const [first, second] = [new Write(holder, RECORD_BYTES), new Write(rival, RECORD_BYTES)];
  await holder.writeFile(path, "-".repeat(2 * RECORD_BYTES));
  const [held, wanted] = [await holder.open(path, OpenFlag.O_RDWR), await rival.open(path, OpenFlag.O_RDWR)];
  await rival.write(wanted, second.text, RECORD_BYTES);
  await rival.fsync(wanted);
  return {
    buffer: () => holder.write(held, first.text),
    contend: async () => {
      expectText(rival, "a range is lost", await rival.read(wanted), first.text + second.text);
      await rival.write(wanted, second.text);
      await rival.close(wanted);
    },
    finish: async () => {
      await holder.close(held);
      expectText(holder, "a range is lost", await holder.readFile(path), second.text.repeat(2));
    },
  };
};

/** BUFFER-3. The holder has created the directory, so it creates a file there without asking the node. */
const batch: Acquire = async (holder, rival, path) => {
  const { text } = new Write(holder, RECORD_BYTES);
  const closed = `${path}/closed`;
  await holder.mkdir(path);
  return {
    buffer: () => holder.writeFile(closed, text),
    contend: async () => expectText(rival, "a batch is overtaken", await rival.readFile(closed).catch(orCode("ENOENT")), text),
    finish: () => holder.fsyncDirectory(path),
  };
};

/** SHARE-4. The rival deletes the file either before the fault, or when it is back. */
const openFile: Acquire = async (holder, rival, path) => {
  const { text } = new Write(rival, RECORD_BYTES);
  await rival.writeFile(path, text);
  const held = await holder.open(path, OpenFlag.O_RDWR);
  const isDeletedEarly = holder.random.chance(0.5);
  if (isDeletedEarly) await rival.remove("unlink", path);
  const extend = async (): Promise<string> => {
    await holder.write(held, text, RECORD_BYTES);
    await holder.fsync(held);
    return await holder.read(held);
  };
  return {
    contend: async () => {
      if (!isDeletedEarly) await rival.remove("unlink", path);
    },
    finish: async () => {
      expectText(holder, "an open file is lost", await extend().catch(orCode("ESTALE")), text.repeat(2));
      await holder.close(held);
    },
  };
};

export const HOLDINGS: Record<string, Acquire> = { lock, range, batch, "open-file": openFile };

/** Orders of the kernel's threads that a real mount meets once in thousands of truncates. test/consistency/size_races.py runs the races. */
import { expect, jest, spyOn, test } from "bun:test";
import { SizeBounds } from "#client/fs/posix/size-bounds.ts";
import { UNSEEN_PID } from "#client/fs/posix/vfs.ts";
import * as threads from "#common/process/system/thread-status.ts";
import { FileSize } from "./file-size.ts";

/** No thread has these numbers. */
const [WRITER, TRUNCATER] = [2 ** 30, 2 ** 30 + 1];
const TURN_MS = 10;
const OUTAGE_MS = 60_000;

/** A followed log of 100 bytes, and a kernel that takes a lookup's size unless an invalidation or `ignored` prevents it. */
function followedLog() {
  const bounds = new SizeBounds(100, false);
  const shown = { ino: 5, size: 100 };
  const kernel = { size: 100, ignored: 0, notifications: [], delivery: Promise.resolve() };
  const notifier = {
    pages: { beforeSize: () => null, invalidating: async () => {} },
    invalidateAttributes: async () => {},
    invalidateRange: async (_, start, end) => kernel.notifications.push(`drop ${start}-${end}`),
    dropRange: async () => {},
    whileReadWaits: (_ino, _offset, _bytes, waiting) => waiting,
    async raiseSize(_, size) {
      kernel.notifications.push(`raise ${size}`);
      await kernel.delivery;
      kernel.size = Math.max(kernel.size, size);
    },
  };
  async function stat(_, { lookup }) {
    const attr = lookup();
    if (!(attr instanceof Promise) && kernel.ignored-- <= 0) kernel.size = attr.size;
    return { size: kernel.size };
  }
  const view = {
    shown,
    openers: { count: 2, hasUncachedWriter: true },
    pages: { wasRead: true },
    attributes: { bounds, trackSize: () => bounds },
  };
  const probe = { isUsable: true, stat, lock: async (_, { whileLocked }) => await whileLocked(), checkMountpoint() {} };
  const vfs = { getattr: () => shown };
  const file = new FileSize(view, { vfs, notifier, probe });
  const nothing = () => ({ pieces: [] });
  const append = () => {
    shown.size += 100;
    return file.beforeWriteReply(WRITER, shown.size);
  };
  return { file, view, vfs, probe, shown, kernel, append, readEmpty: () => file.resultFor(0, 4096, nothing(), nothing) };
}

/** A followed log in which a call that lowers the size blocks until unlockPage(). */
function logWithLockedPage() {
  const log = followedLog();
  const { probe, kernel } = log;
  const pageUnlocked = Promise.withResolvers();
  const { stat } = probe;
  probe.stat = async (ino, replies) => {
    const [before, found] = [kernel.size, stat(ino, replies)];
    if (kernel.size < before) await pageUnlocked.promise;
    return await found;
  };
  return { ...log, unlockPage: pageUnlocked.resolve };
}

test("a truncate's reply waits for a raise that is on its way", async () => {
  const { file, shown, kernel, append } = followedLog();
  await append();
  const delivery = Promise.withResolvers();
  kernel.delivery = delivery.promise;
  const raised = file.align();
  await Bun.sleep(TURN_MS);
  shown.size = 0;
  const truncated = file.truncate(TRUNCATER, shown).then(({ size }) => Object.assign(kernel, { size }));
  await Bun.sleep(TURN_MS);
  delivery.resolve();
  await Promise.all([raised, truncated]);
  expect(kernel.size).toBe(0);
});

test("a raise drops the page that it has left unfilled", async () => {
  const { file, kernel, append } = followedLog();
  await append();
  await file.align();
  expect(kernel.notifications).toEqual(["raise 200", "drop 199-200"]);
});

test("a READ waits for a writer that runs only after an open with O_TRUNC, and then lowers the size", async () => {
  using _clock = spyOn(performance, "now").mockReturnValue(1);
  const { file, shown, kernel, append, readEmpty } = followedLog();
  await append();
  shown.size = kernel.size = 0;
  file.noteForcedReply(TRUNCATER, 0, false);
  file.noteRequestOf(TRUNCATER);
  const reading = readEmpty();
  await Bun.sleep(TURN_MS);
  kernel.size = 200;
  file.noteRequestOf(WRITER);
  await reading;
  expect(kernel.size).toBe(0);
});

test("without a probe, a write whose bytes a reply's size has zeroed is refused once", async () => {
  const { file, view, probe, shown } = followedLog();
  Object.assign(probe, { isUsable: false, stat: async () => null });
  view.openers.hasCachedWriters = true;
  shown.size = 60;
  await file.align();
  const write = () => file.requireUncut(50, Buffer.alloc(20).fill(1, 0, 10));
  expect(write).toThrow("EINTR");
  expect(write).not.toThrow();
});

test("without a probe, a lookup of a truncated file succeeds although other mounts cannot be asked for their sizes", async () => {
  const { file, vfs, probe, shown } = followedLog();
  probe.isUsable = false;
  shown.size = 60;
  using getattr = spyOn(vfs, "getattr").mockRejectedValue(new Error("EIO"));
  expect((await file.lookupReply(shown)).size).toBe(60);
  expect(getattr).toHaveBeenCalledTimes(1);
});

test("a READ repeats a lowering that the kernel has ignored", async () => {
  using _clock = spyOn(performance, "now").mockReturnValue(1);
  const { shown, kernel, readEmpty } = followedLog();
  shown.size = 0;
  kernel.ignored = 40;
  await readEmpty();
  expect(kernel.size).toBe(0);
});

test.each([
  ["one page", "is seen to wait", 4096, WRITER],
  ["one page", "is in another pid namespace", 4096, UNSEEN_PID],
  ["several pages", "is in another pid namespace", 16_384, UNSEEN_PID],
])("[DIFF-11] read-ahead of %s fails if it blocks an appender that %s, and the kernel's next READ succeeds", async (_, _how, size, pid) => {
  using _status = spyOn(threads, "threadStatus").mockImplementation((asked) => (asked === WRITER ? () => ["D"] : null));
  const { file, shown, kernel, readEmpty } = followedLog();
  const nothing = () => ({ pieces: [] });
  shown.size = 0;
  await file.beforeWriteReply(pid, 200, 100);
  await expect(file.resultFor(0, size, nothing(), nothing)).rejects.toThrow("EINTR");
  expect(kernel.size).toBe(0);
  expect(await readEmpty()).toEqual(nothing());
  // The writer has got its page.
  kernel.size = 200;
  await file.align();
  expect(kernel.size).toBe(0);
});

test("a lowering does not go above a cut that still waits for a page, whose zeros it would show", async () => {
  const { file, shown, kernel, readEmpty, unlockPage } = logWithLockedPage();
  shown.size = 20;
  await file.beforeWriteReply(WRITER, 200, 100);
  await expect(readEmpty()).rejects.toThrow("EINTR");
  expect(kernel.size).toBe(20);
  // The writer has got its page, and its next append has landed.
  [kernel.size, shown.size] = [200, 40];
  await readEmpty();
  expect(kernel.size).toBe(20);
  unlockPage();
  await file.align();
  expect(kernel.size).toBe(40);
});

test("a lowering asks for the kernel's size again if a write has returned since the probe saw it", async () => {
  const { file, probe, shown, kernel, readEmpty } = followedLog();
  shown.size = kernel.size = 20;
  await file.beforeWriteReply(WRITER, 200, 100);
  spyOn(probe, "stat").mockImplementationOnce(async () => {
    kernel.size = 200;
    file.noteRequestOf(WRITER);
    return { size: 20 };
  });
  await readEmpty();
  expect(kernel.size).toBe(20);
});

test("a raise waits for a cut whose page stays locked through an outage", async () => {
  const { file, shown, kernel, readEmpty, unlockPage } = logWithLockedPage();
  const turn = () => new Promise((resolve) => setImmediate(resolve));
  jest.useFakeTimers();
  using _timers = { [Symbol.dispose]: () => jest.useRealTimers() };
  shown.size = 20;
  await readEmpty();
  shown.size = 80;
  const raised = file.align();
  jest.advanceTimersByTime(OUTAGE_MS);
  await turn();
  expect(kernel.size).toBe(20);
  unlockPage();
  await raised;
  expect(kernel.size).toBe(80);
});

test("an append that lands beyond the kernel's end leaves its size to be raised, also if no page was read", async () => {
  const { file, view, shown, kernel } = followedLog();
  view.openers.hasUncachedWriter = false;
  shown.size = 300;
  await file.beforeWriteReply(WRITER, 200);
  await file.align();
  expect(kernel.size).toBe(300);
});

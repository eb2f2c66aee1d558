import { afterAll, expect, test } from "bun:test";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { makeCa } from "#common/pki/certificates.ts";
import { DescriptorSocket } from "#ffi/libc/fd-passing.ts";
import { OutgoingHandover, type OutgoingHandoverParts } from "./outgoing-handover.ts";

const identity = await makeCa("c");

const directory = mkdtempSync(join(tmpdir(), "succession-"));
afterAll(() => rmSync(directory, { recursive: true }));

/** A fake mount that pauses and resumes on request, and a process to hand over to. */
function mountOf(onTaken: () => Promise<void> = async () => undefined) {
  const state = { isPaused: false, isLocked: false };
  const parts = {
    mount: {
      client: {
        lifecycle: { onWipe: () => undefined, wiped: async () => undefined },
        staging: null,
        renewal: { tls: identity, pause: async () => undefined, resume: () => undefined },
        pool: null,
        disk: null,
        node: { knownStore: null, abandon: () => undefined },
        sessionId: new Uint8Array(16),
      },
      writer: { space: { rest: () => {} } },
      filesystem: {
        namespaces: [],
        hasFilesOnlyHere: false,
        syncAll: async () => undefined,
        fencedHandles: [],
        describeOpen: () => ({ inodes: [], handles: [], nextHandle: 1 }),
      },
      locks: {
        get isInUse() {
          return state.isLocked;
        },
        describe: () => [],
        resume: () => undefined,
        close: () => undefined,
      },
      attach: () => undefined,
    },
    handable: {
      device: 0,
      drain: async () => {
        state.isPaused = true;
        return true;
      },
      describe: () => ({ init: "", modes: null, moved: [] }),
      resumeServing: () => {
        state.isPaused = false;
      },
      markHandedOver: () => undefined,
      leave: () => undefined,
    },
    log: { info: () => undefined, warn: () => undefined },
    stop: new AbortController().signal,
    onTaken,
  };
  return { state, handover: new OutgoingHandover(parts as unknown as OutgoingHandoverParts) };
}

function nextProcess() {
  const child = Bun.spawn(["sleep", "600"], { stdio: ["ignore", "ignore", "ignore"] });
  const path = join(directory, String(child.pid));
  const socket = new DescriptorSocket(path);
  return {
    begin: { step: "begin", pid: child.pid, socket: path, accepts: ["encryption"] },
    end: async () => {
      socket.close();
      child.kill();
      await child.exited;
    },
  };
}

test("[UPGRADE-2] if a new process dies while the handover waits for locks, the old one does not resume serving after the next handover", async () => {
  const { state, handover } = mountOf();
  const [first, second] = [nextProcess(), nextProcess()];
  state.isLocked = true;
  await handover.response(first.begin);
  const refused = handover.response({ step: "hand-over" }).catch((error: Error) => error.message);
  await first.end();
  // The mount must notice this soon.
  while (
    await handover.response(second.begin).then(
      () => false,
      () => true,
    )
  )
    await Bun.sleep(5);
  const handed = handover.response({ step: "hand-over" });
  state.isLocked = false;
  expect(await handed).toMatchObject({ files: { nextHandle: 1 } });
  expect(await refused).toContain("the new process has exited");
  expect(state.isPaused).toBe(true);
  expect(await handover.response({ step: "taken", ownsPool: false })).toEqual({});
  await second.end();
});

test("the new process gets its confirmation even if the old one cannot release its resources", async () => {
  for (const onTaken of [() => new Promise<void>(() => undefined), () => Promise.reject(new Error("a port"))]) {
    const { handover } = mountOf(onTaken);
    const next = nextProcess();
    await handover.response(next.begin);
    await handover.response({ step: "hand-over" });
    expect(await handover.response({ step: "taken", ownsPool: false })).toEqual({});
    await next.end();
  }
});

/** The end of a revoked grant's sessions, on a fake clock. The node checks once a second. */
import { afterEach, beforeEach, expect, jest, test } from "bun:test";
import { Grant } from "#node/coherence/sessions/grant.ts";
import { Grants } from "./grants.ts";

const CHECK_MS = 1_000;

beforeEach(() => jest.useFakeTimers());
afterEach(() => jest.useRealTimers());

test("[CRED-11, GRANT-4] a revoked grant's session lasts until the next check, and beyond it only with a valid successor", () => {
  const scope = { cluster: "c", tenant: "t", label: "", namespaces: [] };
  const [old, next] = ["01", "02"].map((serial) => new Grant(scope, { serial, expiresAtMs: Date.now() + 3_600_000 }));
  const [renewing, abandoned] = [1, 2].map((id) => ({ id: Uint8Array.of(id), about: {}, ended: false, marks: new Set([old.sessionMark]) }));
  const revoked = new Set([old.serial]);
  const grants = new Grants({
    revocationCheck: { isCutOff: () => false },
    revoked: { horizonMs: 0, has: (serial) => revoked.has(serial) },
    sessions: { all: [renewing, abandoned], end: (session) => Object.assign(session, { ended: true }) },
    audit: { write: () => {} },
  });
  const endedAtNextCheck = (): boolean[] => {
    jest.advanceTimersByTime(CHECK_MS);
    grants.endSessions();
    return [renewing.ended, abandoned.ended];
  };
  expect(endedAtNextCheck()).toEqual([false, false]);
  renewing.marks.add(next.successorMark);
  expect(endedAtNextCheck()).toEqual([false, true]);
  revoked.add(next.serial);
  expect(endedAtNextCheck()).toEqual([false, true]);
  expect(endedAtNextCheck()).toEqual([true, true]);
});

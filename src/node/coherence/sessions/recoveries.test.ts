import { afterEach, beforeEach, describe, expect, jest, test } from "bun:test";
import { LEASE_MS } from "#common/protocol/limits.ts";
import { Recoveries } from "./recoveries.ts";

let nowMs = 0;
beforeEach(() => {
  nowMs = 0;
  jest.spyOn(performance, "now").mockImplementation(() => nowMs);
});
afterEach(() => jest.restoreAllMocks());

function tenantOf(count: number, meta: { isHeldBack: boolean } | null = null) {
  const sessions = Array.from({ length: count }, () => ({ lastHeardMs: nowMs, meta }));
  const recoveries = new Recoveries(() => sessions);
  /** Returns whether the hello has advanced a restart's recovery. */
  const connect = (index: number, atMs: number): boolean => {
    nowMs = atMs;
    sessions[index] ??= { lastHeardMs: nowMs, meta };
    recoveries.noteHeard(sessions[index]);
    sessions[index].lastHeardMs = nowMs;
    return recoveries.noteHello(sessions[index]);
  };
  const isExcused = (index: number, atMs: number): boolean => {
    nowMs = atMs;
    return recoveries.excuses(sessions[index]);
  };
  return { sessions, recoveries, connect, isExcused };
}

function restarted(count: number) {
  const tenant = tenantOf(count);
  tenant.recoveries.awaitRestart(tenant.sessions);
  return tenant;
}

describe("[SHARE-18] after a restart", () => {
  test("the last session is excused until 10 s after the others have stopped arriving", () => {
    const { recoveries, connect, isExcused } = restarted(101);
    for (let index = 0; index < 100; index++) {
      expect(isExcused(100, 1_000 * (index + 1))).toBeTrue();
      connect(index, nowMs);
    }
    expect(recoveries.progress).toEqual({ returned: 100, expected: 101, leftMs: 10_000 });
    expect([isExcused(100, 109_999), isExcused(100, 110_000), recoveries.progress]).toEqual([true, false, null]);
  });

  test("a few sessions that return at once leave a dead one only its lease", () => {
    const { connect, isExcused } = restarted(3);
    connect(0, 100);
    connect(1, 2_000);
    expect(isExcused(2, LEASE_MS)).toBeFalse();
  });

  test("clients that keep reconnecting, and new ones, prolong nothing", () => {
    const { connect, isExcused } = restarted(3);
    expect([connect(0, 100), connect(1, 100)]).toEqual([true, true]);
    for (let round = 1; round < 20; round++) {
      expect([0, 1, 2 + round].map((index) => connect(index, 6_000 * round))).toEqual([false, false, false]);
      expect(isExcused(2, nowMs)).toBeFalse();
    }
  });

  test("a session that has missed the response to its hello stays in the queue", () => {
    const { sessions, recoveries, connect } = restarted(100);
    for (let index = 0; index < 90; index++) connect(index, 1_000 * index);
    expect(recoveries.isQueued(sessions[0])).toBeTrue();
  });

  test("a trickle of sessions ends after 4 minutes", () => {
    const { connect, isExcused } = restarted(100);
    for (let index = 1; index < 48; index++) connect(index, 5_000 * index);
    expect([isExcused(0, 239_999), isExcused(0, 240_000)]).toEqual([true, false]);
    connect(50, 241_000);
    expect(isExcused(0, nowMs)).toBeFalse();
  });

  test("timers wait up to a minute for the first client, and a new client ends that wait", () => {
    const [unreached, remounted] = [restarted(1), restarted(1)];
    remounted.connect(1, 20_000);
    expect([remounted.isExcused(0, 20_000), unreached.isExcused(0, 59_999), unreached.isExcused(0, 60_000)]).toEqual([false, true, false]);
  });

  test("the node's queue extends only a recovery that still waits for sessions", () => {
    const tenants = [restarted(2), restarted(1), tenantOf(1)];
    for (const { connect } of tenants) connect(0, 100);
    for (; nowMs < 60_000; nowMs += 1_000) for (const { recoveries } of tenants) recoveries.noteQueue();
    expect(tenants.map(({ recoveries }) => recoveries.isRestarting)).toEqual([true, false, false]);
  });
});

describe("[SHARE-19] on a running node", () => {
  test.each([4_000, 10_000, 600_000])("the first session that is back after %d ms excuses the others, each time", (outageMs) => {
    const { connect, isExcused } = tenantOf(3);
    for (let flap = 0; flap < 3; flap++) {
      connect(0, nowMs + outageMs);
      expect([isExcused(1, nowMs + 4_000), isExcused(2, nowMs)]).toEqual([true, true]);
      for (const index of [0, 1, 2]) connect(index, nowMs);
    }
  });

  test("late requests on connections that were given up do not end the recovery", () => {
    const { sessions, recoveries, connect, isExcused } = tenantOf(30);
    nowMs = 10_000;
    for (const session of sessions) {
      recoveries.noteHeard(session);
      session.lastHeardMs = nowMs += 100;
    }
    for (let index = 0; index < 29; index++) {
      connect(index, nowMs + 2_000);
      expect(isExcused(29, nowMs)).toBeTrue();
    }
  });

  test("a session that died earlier is not excused, and one that died in an outage only once", () => {
    const { connect, isExcused } = tenantOf(3);
    for (const atMs of [2_000, 4_000]) for (const index of [0, 1]) connect(index, atMs);
    connect(0, 14_000);
    expect([isExcused(1, nowMs), isExcused(2, nowMs)]).toEqual([true, false]);
    connect(0, 24_000);
    expect(isExcused(1, nowMs)).toBeFalse();
  });

  test("sessions with open connections are excused while the node hears nobody", () => {
    const open = { isHeldBack: false };
    const [cutOff, killed, alone, frozen] = [tenantOf(2, open), tenantOf(2), tenantOf(1, open), tenantOf(3, open)];
    for (const atMs of [2_000, 4_000, 6_000]) frozen.connect(2, atMs);
    expect([cutOff, killed, alone, frozen].map(({ isExcused }) => isExcused(0, 6_000))).toEqual([true, false, false, false]);
  });
});

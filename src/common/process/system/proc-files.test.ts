import { expect, test } from "bun:test";
import { pollUntil } from "#common/async/poll.ts";
import { procStat, procStatus } from "./proc-files.ts";

test("the fields of a process are read although its name holds a parenthesis and a line break, until it has exited", async () => {
  const name = "é) R 1\n(";
  const child = Bun.spawn(["sh", "-c", 'printf %s "$0" > /proc/$$/comm; read -r line', name], { stdin: "pipe", detached: true });
  const isWaiting = (): boolean => procStat(child.pid)?.name === name && procStat(child.pid)?.state === "S";
  await pollUntil(isWaiting, { everyMs: 5, timeoutMs: 60_000 });
  const [stat, field] = [procStat(child.pid), procStatus(child.pid)];
  await child.stdin.end();
  await child.exited;
  expect(stat).toMatchObject({ name, state: "S", parent: process.pid, group: child.pid, threads: 1 });
  expect(Number(stat?.startTicks)).toBeGreaterThanOrEqual(Number(procStat("self")?.startTicks));
  expect([field?.("PPid"), field?.("Absent")]).toEqual([[String(process.pid)], []]);
  expect([procStat(child.pid), procStatus(child.pid)]).toEqual([null, null]);
});

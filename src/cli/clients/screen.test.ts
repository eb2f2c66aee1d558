import { expect, test } from "bun:test";
import { screenOf } from "./screen.ts";

test("a table of long labels fits the terminal, and keeps its figures and both ends of each label", () => {
  const rows = Array.from({ length: 5_000 }, (_, job) => [`alice@${"x".repeat(100)}:job-${job}`, "1,234,567"]);
  const table = { header: ["LABEL", "REQUESTS/S"], rows };
  const lines = Bun.stripANSI(screenOf(["heading"], table, table, Number.POSITIVE_INFINITY, { columns: 40, rows: 24 })).split("\n");
  expect(lines).toHaveLength(24);
  expect(lines.filter((line) => line.length > 40)).toEqual([]);
  expect(lines[3]).toMatch(/^alice@x+~x+:job-0 +1,234,567$/);
  expect(lines.filter((line) => line.endsWith("more"))).toEqual(["and 4,988 more", "and 4,996 more"]);
});

function shownAt80(hosts: readonly string[]): string[][] {
  const header = ["LABEL", "HOST", "TENANT", "NAMESPACE", "REQUESTS/S", "WRITTEN/S", "READ/S", "CPU"];
  const rows = hosts.map((host) => [`alice@${host}:job-17`, host, "physics", "climate", "12,345", "123.4 MiB", "123.4 MiB", "12.3 %"]);
  const screen = screenOf([], { header, rows }, { header, rows: [] }, hosts.length, { columns: 80, rows: 24 });
  const lines = Bun.stripANSI(screen).trim().split("\n");
  expect(lines.filter((line) => line.length > 80)).toEqual([]);
  return lines.slice(1).map((line) => line.split(/ +/).slice(0, 2));
}

test.each([
  [
    ["gpu-node-017.hpc.example.org", "gpu-node-018.hpc.example.org"],
    ["gpu-node-017", "gpu-node-018"],
  ],
  [
    ["cn01.physics.example.org", "cn01.biology.example.org"],
    ["cn01.p~le.org", "cn01.b~le.org"],
  ],
  [
    ["10.128.17.5", "11.128.17.5"],
    ["10.128.17.5", "11.128.17.5"],
  ],
])("[LOAD-4] at 80 columns, %j can be told apart", (hosts, shown) => {
  expect(shownAt80(hosts)).toEqual(shown.map((host) => ["alice:job-17", host]));
});

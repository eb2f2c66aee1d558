/** Implements `kiseki clients`. */
import { pause } from "#common/async/pause.ts";
import { untilStopped } from "#common/process/lifecycle/stop-signal.ts";
import { printable } from "#common/process/printable.ts";
import { type ClientSample, loadOf, type Rates, rankClients } from "#common/protocol/model/client-loads.ts";
import type { NodeClient } from "#common/transport/rpc-client/node-client.ts";
import { asOperator } from "../shared/connect/as-operator.ts";
import { withNode } from "../shared/connect/with-node.ts";
import { parseCount, parseInterval } from "../shared/options/interval.ts";
import { withOutput, writeOutput } from "../shared/output/stream-output.ts";
import { groupClients } from "./groups.ts";
import { clientJson, groupJson } from "./json.ts";
import type { ClientsOptions } from "./options.ts";
import { sampleOf } from "./sample.ts";
import { screenOf } from "./screen.ts";
import { groupTable, linesOf, lockTable, rateTable, summaryOf, totalTable } from "./tables.ts";

const WEIGHTS: Record<ClientsOptions["sort"], (rates: Rates) => number> = {
  load: loadOf,
  requests: (rates) => rates.requestsPerSecond,
  written: (rates) => rates.receivedBytesPerSecond,
  read: (rates) => rates.sentBytesPerSecond,
  cpu: (rates) => rates.cpuSecondsPerSecond,
};

/** @throws CommandError, TransportError, NodeError */
export async function clients(options: ClientsOptions): Promise<void> {
  const { ca, watch = false } = options;
  const intervalMs = parseInterval("--interval", options.interval);
  const top = options.top === undefined ? Number.POSITIVE_INFINITY : parseCount("--top", options.top);
  const count = options.count === undefined ? (watch ? Number.POSITIVE_INFINITY : 1) : parseCount("--count", options.count);
  const show = async (node: NodeClient): Promise<void> => {
    const stop = watch ? untilStopped() : new AbortController().signal;
    const sample = (): Promise<ClientSample> => sampleOf(node, ca !== undefined, stop);
    try {
      let before = await sample();
      if (!watch && before.clients.size === 0) return await print(before, before, options, top);
      for (let tables = 0; tables < count; tables++) {
        await pause(intervalMs, stop);
        const now = await sample();
        await print(now, before, options, top);
        before = now;
      }
    } catch (error) {
      if (!stop.aborted) throw error;
    }
  };
  await withOutput(() => (ca === undefined ? withNode(options, show) : asOperator(ca, options.dataAddr, show)));
}

function print(now: ClientSample, before: ClientSample, { watch, by, sort, json }: ClientsOptions, top: number): Promise<void> {
  const ranked = rankClients(now, before, WEIGHTS[sort]);
  const grouped = by === undefined || by === "client" ? null : { by, groups: groupClients(ranked, by, WEIGHTS[sort]) };
  const gaps = now.gaps.map((gap) => `warning: ${printable(gap)}`);
  const isLive = watch === true && json !== true && process.stdout.isTTY;
  if (!isLive) for (const gap of gaps) process.stderr.write(`kiseki: ${gap}\n`);
  if (json === true) {
    const nowMs = Date.now();
    const objects = grouped?.groups.map((group) => groupJson(group, grouped.by, nowMs)) ?? ranked.map((one) => clientJson(one, nowMs));
    return writeLines(objects.slice(0, top).map((object) => JSON.stringify(object)));
  }
  const clientTable = watch === true || by === "client" ? rateTable : totalTable;
  const table = grouped === null ? clientTable(ranked) : groupTable(grouped.groups, grouped.by);
  const locks = lockTable(ranked);
  if (isLive) return writeOutput(screenOf([summaryOf(ranked), ...gaps], table, locks, top, process.stdout));
  const lines = ranked.length === 0 ? ["no mount or staging daemon is connected"] : linesOf(table, top);
  const all = locks.rows.length === 0 ? lines : [...lines, "", ...linesOf(locks, top)];
  return writeLines(watch === true ? [summaryOf(ranked), ...all, ""] : all);
}

function writeLines(lines: readonly string[]): Promise<void> {
  return writeOutput(lines.map((line) => `${line}\n`).join(""));
}

/** The dashboard's table of the cluster's busiest clients. All viewers share its samples, which are taken only while someone looks. */
import { setImmediate as nextTurn } from "node:timers/promises";
import { tabulate } from "#common/dashboard/columns.ts";
import { nameList } from "#common/dashboard/name-list.ts";
import type { PageTable } from "#common/dashboard/page-data.ts";
import { printable } from "#common/process/printable.ts";
import { type ClientSample, type ClientSource, type RatedClient, rankClients, sampleClients } from "#common/protocol/model/client-loads.ts";

/** The most clients that are shown. `kiseki clients` lists them all. */
const CLIENTS_MAX = 50;
/** Rates over a shorter time would jump, so a sample serves as the base for at least this long. */
const BASE_MIN_AGE_MS = 1_000;
/** Rates since an older sample would not show the present load. */
const BASE_MAX_AGE_MS = 30_000;

export class BusiestClients {
  readonly #source: ClientSource;
  /** The last two samples that were at least BASE_MIN_AGE_MS apart, the newer first. */
  #bases: ClientSample[] = [];
  #running: Promise<PageTable> | null = null;

  constructor(source: ClientSource) {
    // The pages of this node are synchronous, and would otherwise all run in one turn of the event loop.
    this.#source = { gather: () => source.gather(), page: (request) => nextTurn().then(() => source.page(request)) };
  }

  table(): Promise<PageTable> {
    this.#running ??= this.#sample().finally(() => {
      this.#running = null;
    });
    return this.#running;
  }

  async #sample(): Promise<PageTable> {
    const now = await sampleClients(this.#source, true);
    const recent = this.#bases.filter(({ startedMs }) => now.startedMs - startedMs <= BASE_MAX_AGE_MS);
    const base = recent.find(({ startedMs }) => now.startedMs - startedMs >= BASE_MIN_AGE_MS);
    this.#bases = base === recent[0] ? [now, ...recent.slice(0, 1)] : recent;
    return tableOf(rankClients(now, base ?? null), now.gaps);
  }
}

function tableOf(ranked: readonly RatedClient[], gaps: readonly string[]): PageTable {
  const title = ranked.length > CLIENTS_MAX ? `Clients: the busiest ${CLIENTS_MAX} of ${ranked.length}` : "Clients";
  return {
    title: gaps.length === 0 ? title : `${title} (${gaps.join("; ")})`,
    empty: "Nothing is mounted.",
    ...tabulate(ranked.slice(0, CLIENTS_MAX), [
      ["label", "text", ({ client }) => printable(client.label) || null],
      ["host", "text", ({ client }) => printable(client.info.host)],
      ["tenant", "text", ({ client }) => client.info.tenant],
      ["namespaces", "text", ({ client }) => printable(nameList(client.info.namespaces)) || "all"],
      ["kind", "text", ({ client }) => client.info.kind],
      ["state", "text", ({ client }) => (client.info.connections > 0 ? "connected" : "gone")],
      ["requests/s", "count", ({ rates }) => rates?.requestsPerSecond ?? null],
      ["written/s", "bytes", ({ rates }) => rates?.receivedBytesPerSecond ?? null],
      ["read/s", "bytes", ({ rates }) => rates?.sentBytesPerSecond ?? null],
      ["owner's CPU", "share", ({ rates }) => rates?.cpuSecondsPerSecond ?? null],
    ]),
  };
}

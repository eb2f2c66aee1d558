/** Tells a mount's dashboard whether writes are refused for space. It asks the node only while someone looks. */
import { withTimeout } from "#common/async/timeout.ts";
import { lineAbout } from "#common/dashboard/name-list.ts";
import type { PageBanner } from "#common/dashboard/page-data.ts";
import { isExhausted, REFUSAL_SHOWN_MINUTES } from "#common/dashboard/thresholds.ts";
import { discard } from "#common/discard.ts";
import type { ViewedMount } from "./mount-view.ts";

/** Each takes a request at each poll. A refusal in a further namespace still shows, without its name. */
const NAMESPACES_MAX = 50;
/** The dashboard must respond while the node does not. */
const NODE_TIMEOUT_MS = 1_500;

export class SpaceBanner {
  readonly #mount: Pick<ViewedMount, "client" | "volumes" | "watch">;
  /** The full namespaces at the last response, which still count while the node is slow. */
  #full: string[] = [];
  #refusals = 0;
  #refusedAtMs = Number.NEGATIVE_INFINITY;

  constructor(mount: Pick<ViewedMount, "client" | "volumes" | "watch">) {
    this.#mount = mount;
  }

  /** Call it regularly, because the mount only counts its errors, and does not record their times. */
  noteRefusals(): void {
    const refusals = Object.values(this.#mount.watch.times.snapshot()).reduce((sum, { errors }) => sum + (errors.EDQUOT ?? 0), 0);
    if (refusals > this.#refusals) this.#refusedAtMs = performance.now();
    this.#refusals = refusals;
  }

  async read(): Promise<Pick<PageBanner, "problems" | "warnings">> {
    this.noteRefusals();
    this.#full = await withTimeout(this.#fullNamespaces(), NODE_TIMEOUT_MS, () => this.#full);
    const hasRefused = this.#full.length === 0 && performance.now() - this.#refusedAtMs < REFUSAL_SHOWN_MINUTES * 60_000;
    return {
      problems: lineAbout("writes are refused, because the quota or the storage is full", this.#full),
      warnings: hasRefused ? [`writes were refused for a quota in the last ${REFUSAL_SHOWN_MINUTES} minutes`] : [],
    };
  }

  /** Never rejects. It bypasses statfs(2), which would flush the buffered changes. */
  async #fullNamespaces(): Promise<string[]> {
    const { client, volumes } = this.#mount;
    if (!client.node.connected) return [];
    const live = [...volumes.values()].filter(({ isSnapshot }) => !isSnapshot).slice(0, NAMESPACES_MAX);
    const ifFull = async (ns: string): Promise<string[]> => {
      const { totalBytes, freeBytes, freeInodes } = (await client.node.call("statfs", { ns })).response;
      return freeInodes === 0 || isExhausted(totalBytes, freeBytes) ? [client.names.nameOf(ns)] : [];
    };
    return (await Promise.all(live.map(({ name }) => ifFull(name).catch((error: unknown) => discard(error) ?? [])))).flat();
  }
}

/** The tables of `kiseki clients`. Clients choose their own host names and versions, so every cell is escaped. */
import { printable } from "#common/process/printable.ts";
import type { ClientInfo } from "#common/protocol/messages.ts";
import type { RatedClient, Rates } from "#common/protocol/model/client-loads.ts";
import { columns, type Row } from "../shared/output/columns.ts";
import { counted, humanBytes, humanCount, humanSeconds, humanShare } from "../shared/output/quantities.ts";
import { type Group, type Grouping, sumOf } from "./groups.ts";
import { shortForms } from "./short-forms.ts";

export interface Table {
  readonly header: Row;
  readonly rows: readonly Row[];
}

const RATES: Row = ["REQUESTS/S", "WRITTEN/S", "READ/S", "CPU"];
const TOTALS: Row = ["REQUESTS", "WRITTEN", "READ"];
const FIGURES: ReadonlySet<string> = new Set([...RATES, ...TOTALS, "CLIENTS", "INODE"]);

/** The header and the first `top` rows. Cells of text are shortened to `textMaxLength`, as far as they stay distinct. */
export function linesOf({ header, rows }: Table, top: number, textMaxLength = Number.POSITIVE_INFINITY): string[] {
  const isText = (column: number): boolean => !FIGURES.has(header[column] ?? "");
  const whole = rows.slice(0, top).map((row) => row.map((cell) => printable(cell) || "-"));
  const short = header.map((_, column) =>
    isText(column)
      ? shortForms(
          whole.map((row) => row[column] ?? ""),
          textMaxLength,
        )
      : null,
  );
  const lines = columns([header, ...whole.map((row) => row.map((cell, column) => short[column]?.get(cell) ?? cell))], isText);
  return rows.length > top ? [...lines, `and ${humanCount(rows.length - top)} more`] : lines;
}

function namespacesOf({ namespaces }: ClientInfo): string {
  return namespaces.length === 0 ? "all" : namespaces.join(",");
}

function cellsOf(rates: Rates | null): Row {
  if (rates === null) return RATES.map(() => "");
  return [
    humanCount(Math.round(rates.requestsPerSecond)),
    humanBytes(rates.receivedBytesPerSecond),
    humanBytes(rates.sentBytesPerSecond),
    humanShare(rates.cpuSecondsPerSecond, 1),
  ];
}

export function summaryOf(ranked: readonly RatedClient[]): string {
  const [requests, written, read] = cellsOf(sumOf(ranked));
  const [time] = new Date().toTimeString().split(" ");
  return `${time}  ${counted(ranked.length, "client")}: ${requests} requests/s, ${written}/s written, ${read}/s read`;
}

/** The label comes last and only where grants are in use, so that scripts find the other columns in their places. */
export function totalTable(ranked: readonly RatedClient[]): Table {
  const hasLabels = ranked.some(({ client }) => client.label !== "");
  return {
    header: ["HOST", "ADDRESS", "TENANT", "NAMESPACES", "KIND", "VERSION", "SINCE", "STATE", ...TOTALS, ...(hasLabels ? ["LABEL"] : [])],
    rows: ranked.map(({ client: { info, label } }) => [
      info.host,
      info.address,
      info.tenant,
      namespacesOf(info),
      info.kind,
      info.version,
      `${humanSeconds(Math.floor(info.sinceMs / 1_000))} ago`,
      info.connections > 0 ? "connected" : `gone for ${humanSeconds(Math.floor(info.silentMs / 1_000))}`,
      humanCount(info.requests),
      humanBytes(info.receivedBytes),
      humanBytes(info.sentBytes),
      ...(hasLabels ? [label] : []),
    ]),
  };
}

export function rateTable(ranked: readonly RatedClient[]): Table {
  return {
    header: ["LABEL", "HOST", "TENANT", "NAMESPACE", ...RATES],
    rows: ranked.map(({ client: { info, label }, rates }) => [label, info.host, info.tenant, namespacesOf(info), ...cellsOf(rates)]),
  };
}

export function groupTable(groups: readonly Group[], by: Grouping): Table {
  return {
    header: [by.toUpperCase(), ...(by === "host" ? [] : ["TENANT"]), "CLIENTS", ...RATES],
    rows: groups.map(({ name, tenant, clients, rates }) => [
      name,
      ...(tenant === null ? [] : [tenant]),
      humanCount(clients),
      ...cellsOf(rates),
    ]),
  };
}

export function lockTable(ranked: readonly RatedClient[]): Table {
  return {
    header: ["WAITS FOR A LOCK", "HOST", "NAMESPACE", "INODE", "HELD BY", "HOST"],
    rows: ranked.flatMap(({ client: { info, label, lockWaits } }) =>
      lockWaits.map(({ namespace, ino, holder }) => [label, info.host, namespace, String(ino), holder.label, holder.host]),
    ),
  };
}

/** Implements `kiseki clients`. */
import { printable } from "#common/process/printable.ts";
import type { ClientInfo, ResponseOf } from "#common/protocol/messages.ts";
import { asOperator } from "../shared/connect/as-operator.ts";
import { withNode } from "../shared/connect/with-node.ts";
import { columns, type Row } from "../shared/output/columns.ts";
import { humanBytes, humanCount, humanSeconds } from "../shared/output/quantities.ts";
import type { ClientsOptions } from "./options.ts";

/** @throws CommandError, TransportError, NodeError */
export async function clients(options: ClientsOptions): Promise<void> {
  const { clients: all, total } = await ask(options);
  // Omit short-lived commands, such as this one.
  const lasting = all.filter(({ kind }) => kind !== "command");
  if (options.json === true) {
    process.stdout.write(lasting.map((client) => `${JSON.stringify(toJson(client))}\n`).join(""));
    return;
  }
  process.stdout.write(
    lasting.length === 0 ? "no mount or staging daemon is connected\n" : `${columns([HEADER, ...lasting.map(rowOf)], isText).join("\n")}\n`,
  );
  if (total > all.length) process.stdout.write(`and ${humanCount(total - all.length)} less active clients\n`);
}

async function ask({ ca, ...options }: ClientsOptions): Promise<ResponseOf<"clientList">> {
  if (ca !== undefined)
    return await asOperator(ca, options.dataAddr, async (node) => (await node.call("clientList", { all: true })).response);
  return await withNode(options, async (node) => (await node.call("clientList", { all: false })).response);
}

const HEADER: Row = ["HOST", "ADDRESS", "TENANT", "NAMESPACES", "KIND", "VERSION", "SINCE", "STATE", "REQUESTS", "WRITTEN", "READ"];
const isText = (column: number): boolean => column < 8;

/** The client reports its own host and version, so they are untrusted and escaped. */
function rowOf(client: ClientInfo): Row {
  const { host, address, tenant, namespaces, kind, version, sinceMs, silentMs, connections, requests, receivedBytes, sentBytes } = client;
  return [
    printable(host),
    address,
    tenant,
    namespaces.length === 0 ? "all" : namespaces.join(","),
    kind,
    printable(version),
    `${humanSeconds(Math.floor(sinceMs / 1_000))} ago`,
    connections > 0 ? "connected" : `gone for ${humanSeconds(Math.floor(silentMs / 1_000))}`,
    humanCount(requests),
    humanBytes(receivedBytes),
    humanBytes(sentBytes),
  ];
}

function toJson({ session, sinceMs, silentMs, ...client }: ClientInfo): object {
  const now = Date.now();
  return {
    session: session.toHex(),
    ...client,
    since: new Date(now - sinceMs).toISOString(),
    lastHeard: new Date(now - silentMs).toISOString(),
  };
}

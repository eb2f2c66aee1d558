/** Implements `kiseki transports`. */
import { type ProbedTransport, probeTransports } from "#client/assembly/rdma/probe-transports.ts";
import { printable } from "#common/process/printable.ts";
import { withNode } from "../shared/connect/with-node.ts";
import { type FabricFlags, fabricOptionsOf } from "../shared/options/fabric-flags.ts";
import { fabricInterfaceOf } from "../shared/options/fabric-interface.ts";
import type { NodeOptions } from "../shared/options/node-options.ts";
import { columns } from "../shared/output/columns.ts";
import { humanBytes } from "../shared/output/quantities.ts";

interface TransportsOptions extends Partial<NodeOptions>, FabricFlags {
  readonly fabricInterface?: string;
  readonly json?: boolean;
}

/** @throws CommandError, TransportError, NodeError */
export async function transportsCommand(options: TransportsOptions): Promise<void> {
  const { dataAddr } = options;
  const fabricInterface = fabricInterfaceOf(options);
  const fabricOptions = fabricOptionsOf(options);
  const rows =
    dataAddr === undefined
      ? await probeTransports(null, fabricInterface, fabricOptions)
      : await withNode({ ...options, dataAddr }, (client) => probeTransports(client, fabricInterface, fabricOptions));
  if (options.json === true) for (const row of rows) process.stdout.write(`${JSON.stringify(row)}\n`);
  else process.stdout.write(`${table(rows, dataAddr !== undefined).join("\n")}\n`);
}

function table(rows: readonly ProbedTransport[], isTried: boolean): string[] {
  const body = rows.map(({ transport, device, nodeDevice, roundTripMs, bytesPerSecond, isChosen, reason }) => [
    transport,
    printable(device ?? "-"),
    ...(isTried
      ? [
          printable(nodeDevice ?? "-"),
          roundTripMs === null ? "-" : `${roundTripMs.toFixed(2)} ms`,
          bytesPerSecond === null ? "-" : `${humanBytes(bytesPerSecond)}/s`,
        ]
      : []),
    isChosen ? "chosen by transport=auto" : printable(reason === "" ? "can be used" : reason),
  ]);
  const isText = (column: number): boolean => column < 2 || column === (isTried ? 5 : 2) || (isTried && column === 2);
  return columns([["TRANSPORT", "DEVICE", ...(isTried ? ["NODE", "ROUND TRIP", "BANDWIDTH"] : []), ""], ...body], isText);
}

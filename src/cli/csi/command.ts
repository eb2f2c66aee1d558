/** Declares `kiseki csi`. */
import type { Command } from "commander";
import { onDemand } from "../shared/on-demand.ts";
import { registerController } from "./controller-command.ts";
import { registerNode } from "./node-command.ts";
import { registerSetup } from "./setup-command.ts";

export function registerCsi(program: Command): void {
  const csi = program.command("csi").description("Run a part of the CSI driver for Kubernetes.");
  registerNode(csi);
  registerController(csi);
  csi
    .command("holder")
    .description(
      "Hold the FUSE devices and journals of mounts. Mounts with the option holder send them, and after a kill a node plugin resumes the mounts with them.",
    )
    .argument("<socket>", "path of the Unix socket to create")
    .action(onDemand(async () => (await import("./holder.ts")).runHolder));
  registerSetup(csi);
  csi
    .command("root-call", { hidden: true })
    .argument("<root>")
    .argument("<call>")
    .action(onDemand(async () => (await import("#csi/node/root-calls.ts")).printRootCall));
}

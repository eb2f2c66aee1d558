/**
 * The command table. Each command has a directory: command.ts declares its arguments, options and help, and run.ts implements it.
 * Types of parsed options that several files need are in options.ts. An action imports its implementation on demand, so a command loads
 * only the code that it needs.
 *
 * program.ts parses the command line, runs the action, and turns a failure into one line and an exit status. An action reaches a
 * node through shared/connect, and a running mount through shared/mounts.
 *
 * The manual pages, shell completion (manual/) and docs/reference/COMMANDS.md are generated from this table. The first sentence of a
 * description is the command's summary.
 */
import type { Command } from "commander";
import { registerBackup } from "./backup/command.ts";
import { registerBench } from "./bench/command.ts";
import { registerCache } from "./cache/command.ts";
import { registerCat } from "./cat/command.ts";
import { registerCertificate } from "./certificate/command.ts";
import { registerClients } from "./clients/command.ts";
import { registerCluster } from "./cluster/command.ts";
import { registerCompact } from "./compact/command.ts";
import { registerCsi } from "./csi/command.ts";
import { registerDebug } from "./debug/command.ts";
import { registerDoctor } from "./doctor/command.ts";
import { registerDu } from "./du/command.ts";
import { registerFlush } from "./flush/command.ts";
import { registerFsck } from "./fsck/command.ts";
import { registerGc } from "./gc/command.ts";
import { registerInfo } from "./info/command.ts";
import { registerLs } from "./ls/command.ts";
import { registerManual } from "./manual/command.ts";
import { registerMigrate } from "./migrate/command.ts";
import { registerMount } from "./mount/command.ts";
import { registerMoveChunks } from "./move-chunks/command.ts";
import { registerNamespace } from "./namespace/command.ts";
import { registerPolicy } from "./policy/command.ts";
import { registerProfile } from "./profile/command.ts";
import { createProgram } from "./program.ts";
import { registerQuota } from "./quota/command.ts";
import { registerRun } from "./run/command.ts";
import { registerScrub } from "./scrub/command.ts";
import { registerServe } from "./serve/command.ts";
import { registerSnapshot } from "./snapshot/command.ts";
import { registerStage } from "./stage/command.ts";
import { registerStats } from "./stats/command.ts";
import { registerStatus } from "./status/command.ts";
import { registerSync } from "./sync/command.ts";
import { registerTenant } from "./tenant/command.ts";
import { registerTransports } from "./transports/command.ts";
import { registerTrash } from "./trash/command.ts";
import { registerUmount } from "./umount/command.ts";
import { registerWarmup } from "./warmup/command.ts";

/** The commands by heading, in the order of `kiseki --help`. Tests find the commands under headings that end in "commands:". */
const GROUPS = {
  "Mount commands:": [registerMount, registerUmount, registerFlush, registerRun, registerTrash, registerCsi],
  "Data commands:": [registerSync, registerLs, registerCat, registerCompact],
  "Cache commands:": [registerStage, registerWarmup, registerCache, registerScrub, registerPolicy],
  "Storage node commands:": [registerServe, registerCluster, registerGc, registerBackup, registerMoveChunks, registerMigrate],
  "Tenant and access commands:": [registerTenant, registerNamespace, registerSnapshot, registerQuota, registerCertificate],
  "Monitoring commands:": [registerStatus, registerStats, registerProfile, registerClients, registerInfo, registerDu],
  "Troubleshooting commands:": [registerDoctor, registerFsck, registerBench, registerTransports, registerDebug],
  "Help commands:": [registerManual],
};

export function commandTable(): Command {
  const program = createProgram();
  for (const [heading, group] of Object.entries(GROUPS)) {
    program.commandsGroup(heading);
    for (const register of group) register(program);
  }
  return program.addHelpText("after", "\nRun kiseki COMMAND --help for the options and examples of a command.");
}

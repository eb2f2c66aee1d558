/** Declares `kiseki mount`, and the hidden commands of the mount process and its supervisor. */

import { type Command, Option } from "commander";
import { MOUNT_OPTIONS } from "#common/config/mount-options.ts";
import { ignoreJobSignals, JOB_SIGNALS } from "#common/process/lifecycle/stop-signal.ts";
import { onDemand } from "../shared/on-demand.ts";
import { collect, givenLongOptions, type LongOptions, toLongOption } from "../shared/options/long-options.ts";
import type { MountStart } from "./run.ts";

type MountCommandOptions = LongOptions & {
  o?: string[];
  foreground?: boolean;
  replace?: boolean;
  all?: boolean;
  joinCgroup: boolean;
  resume?: boolean;
  heldBy?: number;
  heldMounts?: number;
};

export function registerMount(program: Command): void {
  const command: Command = program
    .command("mount")
    .description("Mount one or more namespaces of a tenant. Returns when the mount is ready, and leaves it running in the background.")
    .argument("[mountpoint]", "an empty directory, or /dev/fd/N for a FUSE device that another process has mounted")
    .option("-o <options>", "mount options, comma-separated: the long options with _ for -, and the generic options of mount(8)", collect)
    .option("-f, --foreground", "stay in the foreground; Ctrl-C unmounts")
    .option("--replace", "live upgrade: hand the running mount over to this binary, with any options given now, without unmounting")
    .option("--all", "with --replace and no mountpoint: upgrade all running mounts, one at a time")
    .option(
      "--no-join-cgroup",
      "with --replace: stay in this command's cgroup, so that the mount outlives the old process's container or service",
    )
    .option(
      "--resume",
      "for a holder: supervise a mount whose processes were killed, from its FUSE device and memory in descriptors 3 and 4",
    );
  command.addOption(new Option("--held-by <pid>").argParser(Number).hideHelp());
  command.addOption(new Option("--held-mounts <count>").argParser(Number).hideHelp());
  for (const option of MOUNT_OPTIONS) command.addOption(toLongOption(option));
  command.action(async (mountpoint: string | undefined, options: MountCommandOptions) => {
    const asked = { given: givenLongOptions(options), words: options.o ?? [], staysInCgroup: !options.joinCgroup };
    if (asked.staysInCgroup && options.replace !== true) command.error("error: --no-join-cgroup needs --replace");
    if (options.resume === true) {
      const hasOthers = asked.given.length + asked.words.length > 0 || (options.replace ?? options.all ?? options.foreground) === true;
      if (hasOthers || mountpoint === undefined) command.error("error: --resume takes a mountpoint and no other option");
      const { resumeKilledMount } = await import("./resume.ts");
      return await resumeKilledMount(mountpoint);
    }
    if (options.all === true) {
      if (options.replace !== true || options.foreground === true || mountpoint !== undefined) {
        command.error("error: --all needs --replace, and takes no mountpoint or --foreground");
      }
      const { replaceAll } = await import("./replace-all.ts");
      await replaceAll(asked);
      return;
    }
    if (mountpoint === undefined) command.error("error: missing required argument 'mountpoint'");
    const { startMount } = await import("./run.ts");
    const start: MountStart = {
      mountpoint,
      ...asked,
      foreground: options.foreground === true,
      replace: options.replace === true,
      runPid: options.heldBy,
      runMounts: options.heldMounts,
    };
    await startMount(start);
  });

  // The mount process. It reads its settings from standard input, so its arguments contain no secret.
  program
    .command("mount-process", { hidden: true })
    .argument("<mountpoint>")
    .option("--again")
    .action(async (_: string, { again }: { again?: boolean }) => {
      ignoreJobSignals();
      const { resumeMount, runMountProcess } = await import("./background.ts");
      await (again === true ? resumeMount() : runMountProcess());
    });

  program
    .command("mount-retry", { hidden: true })
    .argument("<mountpoint>")
    .action(onDemand(async () => (await import("./retry-process.ts")).runRetryProcess));

  program
    .command("mount-lister", { hidden: true })
    .argument("<mountpoint>")
    .argument("<minor>")
    .action(async (mountpoint: string, minor: string) => {
      ignoreJobSignals(JOB_SIGNALS);
      const { runLister } = await import("#client/fuse/lookahead/lister.ts");
      runLister(mountpoint, Number(minor));
    });

  program.command("mount-path-check", { hidden: true }).action(onDemand(async () => (await import("./paths/path-check.ts")).runPathCheck));

  program
    .command("mount-probe", { hidden: true })
    .argument("<mountpoint>")
    .action(async (mountpoint: string) => {
      ignoreJobSignals(JOB_SIGNALS);
      const { runProbe } = await import("#client/fuse/size/probe-process.ts");
      runProbe(mountpoint);
    });

  program
    .command("mount-report", { hidden: true })
    .argument("<mountpoint>")
    .action(async (mountpoint: string) => {
      ignoreJobSignals(JOB_SIGNALS);
      const { printReport } = await import("../shared/mounts/ask-through-kernel.ts");
      printReport(mountpoint);
    });

  program
    .command("mount-keeper", { hidden: true })
    .argument("<mountpoint>")
    .argument("[pid]")
    .argument("[device]")
    .argument("[memory]")
    .option("--terminal")
    .action(
      async (mountpoint: string, pid: string | undefined, device: string, memory: string, { terminal = false }: { terminal?: boolean }) => {
        const { superviseMount } = await import("./supervisor.ts");
        const started = { pid: Number(pid), isOnTerminal: terminal, device: Number(device), memory: Number(memory) };
        await superviseMount(mountpoint, pid === undefined ? null : started);
      },
    );
}

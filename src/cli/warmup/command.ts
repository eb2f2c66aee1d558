/** Declares `kiseki warmup`. */
import type { Command } from "commander";

export function registerWarmup(program: Command): void {
  program
    .command("warmup")
    .description(
      "Fetch files or directories into the disk cache of a mount. They stay there until kiseki stage --release, and other mounts' changes stay visible. On another user's mount, they are read into the cache and not pinned.",
    )
    .argument("<path...>", "files or directories in a mount, or kiseki:// locations that one of your mounts shows")
    .option("--json", "print one JSON object per path")
    .addHelpText("after", "\nExample:\n  kiseki warmup /mnt/data/train")
    .action(async (paths: string[], options: { json?: boolean }) => {
      const { warmUpPaths } = await import("./run.ts");
      await warmUpPaths(paths, options.json === true);
    });
}

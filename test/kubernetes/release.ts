/** Puts a release of kiseki into the test cluster as its packages would: the binary, the chart and the image's archive. */
import { cpSync, mkdirSync, readFileSync, rmSync, symlinkSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { kisekiImage, writeImage } from "../../scripts/oci-image.ts";
import { REPO } from "../runner/repo.ts";
import { tempDirectory } from "../support/resources.ts";
import { runOk } from "../support/run.ts";

const BUILD_TIMEOUT_MS = 600_000;

export interface Release {
  readonly binary: string;
  readonly version: string;
  /** The commit with its chart. Default: this source has it. */
  readonly commit?: string;
}

/** Replaces the earlier release in the cluster's `shared` directory. */
export async function provideRelease(shared: string, { binary, version, commit }: Release): Promise<void> {
  rmSync(join(shared, "bin/kiseki"), { force: true });
  cpSync(binary, join(shared, "bin/kiseki"));
  const chart = join(shared, "recipes/kubernetes");
  rmSync(chart, { recursive: true, force: true });
  mkdirSync(chart);
  if (commit === undefined) cpSync(join(REPO, "contrib/kubernetes"), chart, { recursive: true });
  else await runOk("sh", ["-c", 'git -C "$0" archive "$1:contrib/kubernetes" | tar -x -C "$2"', REPO, commit, chart]);
  const description = join(chart, "Chart.yaml");
  writeFileSync(description, readFileSync(description, "utf8").replace(/^(version|appVersion): .*/gm, `$1: ${version}`));
  const layer = join(tempDirectory("layer-"), "root.tar");
  await runOk(join(REPO, "contrib/container/root.sh"), [binary, layer]);
  await writeImage(kisekiImage(layer, "amd64", version), join(shared, `kiseki_${version}_amd64.oci.tar`));
}

/** Builds this source with another version number, and to bytecode instead of machine code. */
export async function buildRelease(version: string): Promise<Release> {
  const tree = tempDirectory("next-");
  mkdirSync(join(tree, "dist"));
  for (const path of ["src", "ffi", "scripts", "tsconfig.json", "dist/libfuse3.so.3"]) {
    cpSync(join(REPO, path), join(tree, path), { recursive: true });
  }
  symlinkSync(join(REPO, "node_modules"), join(tree, "node_modules"));
  writeFileSync(join(tree, "package.json"), JSON.stringify({ ...(await Bun.file(join(REPO, "package.json")).json()), version }));
  await runOk(process.execPath, [join(tree, "scripts/build.ts"), "--jit"], { timeoutMs: BUILD_TIMEOUT_MS });
  return { binary: join(tree, "dist/kiseki-jit"), version };
}

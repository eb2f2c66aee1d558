// @needs shellcheck
/** Checks Python files with ruff and shell files with shellcheck. A file's language follows from its extension or its #! line. */
import { readFileSync } from "node:fs";
import { extname, join } from "node:path";
import { type Diagnostic, PositionEncoding, Workspace } from "@astral-sh/ruff-wasm-nodejs";
import { REPO } from "./repo.ts";

/** The files that are older than this check. Do not add to them. */
const EXEMPT = new Set([
  "contrib/package/postinst",
  "contrib/package/postrm",
  "contrib/package/prerm",
  "contrib/slurm/common.sh",
  "contrib/slurm/epilog.sh",
  "contrib/slurm/many-nodes.sbatch",
  "contrib/slurm/prolog.sh",
  "contrib/slurm/task-prolog.sh",
  "scripts/build",
  "scripts/package",
  "scripts/quickstart",
  "scripts/quickstart-cluster",
  "scripts/setup.sh",
  "scripts/test-ceph",
  "test/random/crasher.py",
  "test/random/driver.py",
  "test/random/lied-to.py",
  "test/random/racer.py",
  "test/support/posix/posix_lab.py",
  "test/systemd/boot.sh",
  "test/systemd/rpm.sh",
  "test/systemd/units.sh",
  "test/vm/rdma/guest.sh",
]);

type Language = "python" | "shell";
const BY_EXTENSION: Readonly<Record<string, Language>> = { ".py": "python", ".sh": "shell", ".bash": "shell" };

function languageOf(path: string): Language | null {
  const known = BY_EXTENSION[extname(path)];
  if (known !== undefined) return known;
  const shebang = /^#!.*/.exec(readFileSync(path, "latin1"))?.[0] ?? "";
  if (/\bpython[\d.]*\b/.test(shebang)) return "python";
  return /\b(ba|da)?sh\b/.test(shebang) ? "shell" : null;
}

function ruff(root: string, paths: readonly string[]): string[] {
  const settings = Bun.TOML.parse(readFileSync(join(import.meta.dir, "ruff.toml"), "utf8"));
  const workspace = new Workspace(settings, PositionEncoding.Utf16);
  return paths.flatMap((path) => {
    const diagnostics: Diagnostic[] = workspace.check(readFileSync(join(root, path), "utf8"));
    return diagnostics.map(({ start_location: at, message, code }) => `${path}:${at.row}:${at.column}: ${message} [${code}]`);
  });
}

function shellcheck(root: string, paths: readonly string[]): string[] {
  if (paths.length === 0) return [];
  const options = ["--external-sources", "--source-path=SCRIPTDIR", "--format=gcc"];
  const { success, exitCode, stdout, stderr } = Bun.spawnSync(["shellcheck", ...options, ...paths], { cwd: root });
  return success ? [] : (`${stdout}${stderr}`.trim() || `shellcheck: exit status ${exitCode}`).split("\n");
}

/** Returns one line for each finding in the source directories below `root`. */
export function lintScripts(root: string): string[] {
  const paths = [".ci", "contrib", "docs", "ffi", "scripts", "src", "test"]
    .flatMap((top) => [...new Bun.Glob(`${top}/**`).scanSync({ cwd: root, dot: true })].sort())
    .filter((path) => !EXEMPT.has(path));
  const byLanguage = Map.groupBy(paths, (path) => languageOf(join(root, path)));
  return [...ruff(root, byLanguage.get("python") ?? []), ...shellcheck(root, byLanguage.get("shell") ?? [])];
}

if (import.meta.main) {
  const findings = lintScripts(REPO);
  for (const finding of findings) console.log(finding);
  process.exit(findings.length === 0 ? 0 : 1);
}

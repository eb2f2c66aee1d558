// @needs root, git, npm
/** The real binaries of earlier releases, built from this repository's history with each commit's own dependencies. */
import { existsSync, mkdirSync } from "node:fs";
import { dirname, join } from "node:path";
import { runOk } from "./run.ts";

const COMMITS = {
  /** Data format 1, protocol 1. */
  c722b16: "c722b1694979059343490bb1e30defc3539a0bfc",
  /** Data format 2. */
  "91c5c9e": "91c5c9ecf388bcc8085fcc7be3498a766f60cf93",
  /** Data format 3, protocol 12. */
  "49f8500": "49f85008528099e29e34f09a9e238a1af24c67e1",
  /** Release 0.3.0: data format 4, cluster format 5. */
  "9cc5e22": "9cc5e2221a7b70cbf09fad9ac6d4b71a191431e6",
  /** Release 0.4.0: data format 5, cluster format 6. */
  "01afa83": "01afa831c0d44f2d751b639aa8c742323670bc1a",
  /** Release 0.5.0: data format 6, cluster format 6. */
  "570f43d": "570f43dbbc3dd198fe2409b078f3ebe0f21571ce",
  /** Release 0.6.0: data format 6, cluster format 6. */
  "0790f0e": "0790f0ec020eb399a3f7273b8a1523ae143ffc7c",
} as const;
export type Release = keyof typeof COMMITS;
export const isRelease = (name: string): name is Release => Object.hasOwn(COMMITS, name);

const REPOSITORY = join(import.meta.dir, "../..");
/** Outside the clone, so that all test files and work trees share one build. Only root writes here; tests run the binaries as any user. */
const CACHE = "/var/cache/kiseki-releases";
/** `npm ci` and a compile on a loaded machine, after waiting for another caller that does the same. */
const BUILD_TIMEOUT_MS = 600_000;

/** Runs under the commit's lock. The binary appears by rename, so an interrupted build leaves nothing that looks complete. */
const BUILD = `
  set -euo pipefail
  repository=$1 commit=$2 binary=$3 form=$4
  [ ! -e "$binary" ] || exit 0
  if ! git -C "$repository" cat-file -e "$commit^{commit}"; then
    echo "$repository lacks commit $commit: the upgrade tests need the whole history (git fetch --unshallow)" >&2
    exit 1
  fi
  source=$binary.source
  rm -rf -- "$source"
  mkdir -- "$source"
  trap 'rm -rf -- "$source"' EXIT
  git -C "$repository" archive "$commit" | tar -x -C "$source"
  options=() built=$source/dist/kiseki
  # Releases before 0.3.0 have only the JIT form, and no option for it.
  if [ "$form" = jit ] && grep -q -e --jit "$source/scripts/build.ts"; then options=(--jit) built+=-jit; fi
  packages() { sed -n '/"node_modules/,$p' "$1/package-lock.json"; }
  if cmp -s <(packages "$source") <(packages "$repository"); then
    ln -s "$repository/node_modules" "$source/"
    (cd "$source" && node_modules/.bin/bun scripts/build.ts "\${options[@]}")
  else
    "$source/scripts/build" "\${options[@]}"
  fi
  sync -- "$built"
  mv -- "$built" "$binary"
`;

/**
 * The path of a release's binary. The first call on a machine builds it; concurrent callers wait for that one build.
 * @param form "jit", the form of the aarch64 packages, builds in seconds. "aot" takes a minute, and is for comparisons of speed.
 */
export async function releaseBinary(release: Release, form: "jit" | "aot" = "jit"): Promise<string> {
  const commit = COMMITS[release];
  const binary = join(CACHE, `${commit}-${process.arch}${form === "jit" ? "-jit" : ""}`, "kiseki");
  if (existsSync(binary)) return binary;
  mkdirSync(dirname(binary), { recursive: true });
  await runOk("flock", [`${binary}.lock`, "bash", "-c", BUILD, "build-release", REPOSITORY, commit, binary, form], {
    timeoutMs: BUILD_TIMEOUT_MS,
  });
  return binary;
}

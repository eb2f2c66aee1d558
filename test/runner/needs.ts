/** What a test file needs besides Bun and a base system. It is read from the file's text, so that a new test has nothing to declare. */
import { existsSync, readFileSync } from "node:fs";
import { dirname, join, resolve } from "node:path";
import { isFuseUsable } from "./fuse-probe.ts";
import { REPO } from "./repo.ts";

export interface Need {
  readonly name: string;
  isMet(): boolean | Promise<boolean>;
}

/** It runs the source, as any user. */
export const SMOKE_TEST = "test/smoke/mount.test.ts";

const header = (name: string, path: string): Need => ({ name, isMet: () => existsSync(join("/usr/include", path)) });
const program = (name: string): Need => ({ name, isMet: () => Bun.which(name, { PATH: `${process.env.PATH}:/usr/sbin` }) !== null });

const FUSE: Need = { name: "FUSE", isMet: isFuseUsable };
const ROOT: Need = { name: "root", isMet: () => process.getuid?.() === 0 };
const BUILD: Need = { name: "a build", isMet: () => existsSync(process.env.KISEKI_BIN ?? join(REPO, "dist/kiseki")) };

const SIGNS: readonly (readonly [RegExp, ...Need[]])[] = [
  [
    /\bKISEKI[,}\]]|\b(TestCluster\.start|TestMount\.mount)\(|import \{[^}]*(?<!type )\bTestNode\b[^}]*\} from "[^"]*(harness|test-node)/,
    BUILD,
  ],
  [/\bTestMount\.mount\(|\bclass Mounted\b|\bmountpoint\(\)/, ROOT, FUSE],
  [/\b(l?chownSync|releaseBinary)\(|\bmount -[to] |"mount", \[?"-[to]"|"(losetup|unshare|setpriv|netns)"/, ROOT],
  [/\b(loadLibfuse|libfuseFromBytes)\(|fuse_lowlevel\.h/, header("libfuse3-dev", "fuse3")],
  [/"net,tcp;ofi_rxm|rdma\/(fabric|fi_\w+)\.h/, header("libfabric-dev", "rdma/fabric.h")],
  [/infiniband\/verbs\.h/, header("libibverbs-dev", "infiniband/verbs.h")],
  [/rados\/librados\.h/, header("librados-dev", "rados/librados.h")],
  [/(?<!\?\? \(await )\bTestCeph\.start\(/, program("ceph-mon")],
  [/\b(startEtcd|TestEtcd\.start)\(/, program("etcd")],
  // The file checks it itself, but the runner counts a skipped test as failed.
  [/\.skipIf\(/, { name: "a feature of the kernel", isMet: () => true }],
  [/["`]git[ "]/, program("git")],
  [/\bbuildGuest\(/, program("qemu-system-x86_64")],
  [/node_modules\/\.bin|\.\/protobuf-messages\.ts/, program("node")],
];
/** The first word of a command. Some are also named far from the call that starts them. */
const PROGRAMS =
  /(?:\bspawn(?:Sync)?\(\s*\[\s*|(?<![.\w])(?:runOk|Dialog|Bun\.which)\(\s*)"([\w.-]+)"|"(python3|strace|(?:\w+-linux-gnu-)?gcc)"/g;
/** Shells and coreutils, and programs that a test provides itself or can do without. */
const NOT_NEEDED = new Set("sh bash cat cp dd id ln ls mkfifo mv rm sleep stat sync test touch true kiseki micromamba".split(" "));

const IMPORTS = /^import (?!type )[^;"]*"((?:\.|#)[^"]+\.ts)";/gm;
const SUPPORT = /^test\/|\/testing\/|\/test-[^/]*$/;
/** Nearly every test imports these, and uses only a part. SIGNS has their names instead. */
const COMMON = /^test\/support\/(harness|resources|node\/test-node|mount\/test-mount)\.ts$|^test\/runner\//;

/** The text of a test file, and of the support files that it imports. */
function textOf(path: string): string {
  const files = new Set([resolve(REPO, path)]);
  let all = "";
  for (const file of files) {
    const text = readFileSync(file, "utf8");
    all += text;
    for (const [, specifier = ""] of text.matchAll(IMPORTS)) {
      const imported = Bun.resolveSync(specifier, dirname(file));
      const name = imported.slice(REPO.length + 1);
      if (SUPPORT.test(name) && !COMMON.test(name)) files.add(imported);
    }
  }
  return all;
}

export function needsOf(path: string): Need[] {
  if (path === SMOKE_TEST) return [FUSE];
  const text = textOf(path);
  const programs = new Set([...text.matchAll(PROGRAMS)].map(([, started, named]) => started ?? named ?? ""));
  const signed = new Set(SIGNS.flatMap(([sign, ...needs]) => (sign.test(text) ? needs : [])));
  return [...signed, ...[...programs.difference(NOT_NEEDED)].map(program)];
}

/** The names of the needs that this machine and user do not meet. */
export async function missingFor(path: string): Promise<string[]> {
  const missing: string[] = [];
  for (const { name, isMet } of needsOf(path)) if (!(await isMet())) missing.push(name);
  return missing;
}

/** Enters another mount namespace for a moment (setns(2)). Main thread only. */
import { dlopen } from "bun:ffi";
import { closeSync, openSync } from "node:fs";
import { LibcError } from "./errors.ts";
import { errno } from "./libc.ts";

/** linux/sched.h */
const CLONE_FS = 0x200;
const CLONE_NEWNS = 0x2_0000;

const { chroot, fchdir, setns, unshare } = dlopen("libc.so.6", {
  chroot: { args: ["ptr"], returns: "int" },
  fchdir: { args: ["int"], returns: "int" },
  setns: { args: ["int", "int"], returns: "int" },
  unshare: { args: ["int"], returns: "int" },
}).symbols;

/** Descriptors of all that determines how a process resolves paths. */
interface View {
  readonly namespace: number;
  readonly root: number;
}

/** Opens a process's mount namespace and root directory. Returns null if the process has ended, or is another user's. */
function openView(pid: number | "self", opened: DisposableStack): View | null {
  const open = (name: string): number => opened.adopt(openSync(`/proc/${pid}/${name}`, "r"), closeSync);
  try {
    return { namespace: open("ns/mnt"), root: open("root") };
  } catch {
    return null;
  }
}

const enterRoot = ({ root }: View): boolean => fchdir(root) === 0 && chroot(Buffer.from(".\0")) === 0;

function returnTo(own: View): void {
  if (setns(own.namespace, CLONE_NEWNS) < 0 || !enterRoot(own)) throw new LibcError("setns", errno());
}

/**
 * Runs `work` with this thread in the mount namespace and the root directory of `pid`, if it may enter them. The other threads stay, so
 * `work` must be synchronous. It must execute nothing there, because the namespace's owner controls its files. The thread's working
 * directory is / afterwards.
 * @throws LibcError if the thread cannot return
 */
export function inMountNamespaceOf(pid: number, work: () => void): void {
  using opened = new DisposableStack();
  const [own, other] = [openView("self", opened), openView(pid, opened)];
  // setns(2) refuses a thread that shares its root directory with others.
  if (own === null || other === null || unshare(CLONE_FS) < 0 || setns(other.namespace, CLONE_NEWNS) < 0) return;
  try {
    if (enterRoot(other)) work();
  } finally {
    returnTo(own);
  }
}

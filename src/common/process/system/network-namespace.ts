/** The network namespace of a process, through /proc/PID/net, which needs no right to trace that process. */
import { existsSync, readFileSync, statSync } from "node:fs";

/** An id that is equal only within one network namespace, each of which has its own inodes there. null: /proc hides the process. */
export function networkOf(pid: number | "self"): string | null {
  const path = `/proc/${pid}/net/unix`;
  return existsSync(path) ? String(statSync(path).ino) : null;
}

/** Whether the process's network namespace has an open TCP connection between these ports. */
export function hasConnection(pid: number, localPort: number, remotePort: number): boolean {
  const [local, remote] = [localPort, remotePort].map((port) => port.toString(16).padStart(4, "0"));
  // The states are TCP_ESTABLISHED, and TCP_SYN_RECV for a listener that defers its accept.
  const line = new RegExp(`:${local} [0-9a-f]+:${remote} 0[13] `, "i");
  return ["tcp", "tcp6"]
    .map((name) => `/proc/${pid}/net/${name}`)
    .some((path) => existsSync(path) && line.test(readFileSync(path, "utf8")));
}

/** Runs a chunk server as a process of this binary: both ends. */
import { EventEmitter } from "node:events";
import { discard } from "#common/discard.ts";
import { usageError } from "#common/process/failure.ts";
import { sameProgram } from "#common/process/lifecycle/own-command.ts";
import { tcpTls } from "#common/transport/tls/tcp-tls.ts";
import { dieWithParent } from "#ffi/libc/protect.ts";
import type { Channel } from "./channel.ts";
import { ChildServer } from "./child-server.ts";
import type { StartedServer } from "./supervised-server.ts";

/**
 * Starts a chunk server. Its settings arrive on the channel, so its arguments contain no secret. `index` is for ps.
 * @throws the system's error
 */
export function spawnServer(index: number): StartedServer {
  const inbox = new EventEmitter();
  const channel: Channel = {
    subscribe: (onMessage) => void inbox.on("message", onMessage),
    send: (message) => {
      try {
        child.send(message);
      } catch (error) {
        // The child has ended, which `exited` reports.
        discard(error);
      }
    },
  };
  // The child must not run an upgraded file: both ends of the channel must be of one release.
  const { command, argv0 } = sameProgram();
  const child = Bun.spawn([...command, "chunk-server", String(index)], {
    argv0,
    stdio: ["ignore", "ignore", "inherit"],
    serialization: "advanced",
    ipc: (message) => void inbox.emit("message", message),
  });
  const exited = child.exited.then((status) => (child.signalCode === null ? `exited with ${status}` : `was killed by ${child.signalCode}`));
  return { pid: child.pid, channel, exited, kill: () => child.kill("SIGKILL") };
}

/** The body of `kiseki chunk-server`. Resolves when the process must exit. @throws CommandError */
export async function runServer(): Promise<void> {
  if (process.send === undefined) throw usageError("only a node starts a chunk server: run kiseki serve");
  dieWithParent();
  const ended = Promise.withResolvers<void>();
  const channel: Channel = {
    send: (message) => void (process.connected && process.send?.(message)),
    subscribe: (onMessage) => void process.on("message", onMessage),
  };
  const server = new ChildServer(tcpTls, channel);
  // A terminal or systemd signals all processes of the node. The node reacts to these, and then tells its servers.
  for (const signal of ["SIGHUP", "SIGUSR1", "SIGUSR2"]) process.on(signal, () => undefined);
  for (const signal of ["SIGINT", "SIGTERM"]) process.on(signal, () => void server.stop().then(ended.resolve, ended.reject));
  // The node may have died before dieWithParent.
  process.on("disconnect", () => ended.resolve());
  await ended.promise;
}

/** A foreground mount. A child process serves it, and this process becomes its supervisor. */
import { existsSync, mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import type { Credentials } from "#client/crypto/credentials.ts";
import type { SupervisedDescriptors } from "#client/supervisor/supervisor-process.ts";
import { untilSignalsHandled } from "#common/process/lifecycle/stop-signal.ts";
import { withSocketPath } from "#common/process/socket-path.ts";
import { prepareProgram } from "#ffi/libc/exec.ts";
import { DescriptorSocket } from "#ffi/libc/fd-passing.ts";
import { type Started, startMountProcess } from "./background.ts";
import { planLaunch } from "./paths/own-paths.ts";
import { superviseMount } from "./supervisor.ts";

/**
 * Mounts and becomes the supervisor, so the caller can wait for this process to learn that the mount has ended.
 * @throws CommandError with the mount process's own message and exit status.
 */
export async function superviseInForeground(config: Started, credentials: Credentials, stop: AbortSignal): Promise<never> {
  const launch = await planLaunch(config, true);
  const directory = createSocketDirectory();
  const supervisorSocket = join(directory, "keeper.sock");
  let pid: number;
  let fds: SupervisedDescriptors;
  try {
    using socket = withSocketPath(supervisorSocket, (path) => new DescriptorSocket(path));
    pid = (await startMountProcess(launch, supervisorSocket, credentials, stop)).response;
    const [device, memory] = [socket.receive(), socket.receive()];
    if (device === null || memory === null) throw new Error("the mount process did not send its file descriptors");
    fds = { device, memory };
  } finally {
    rmSync(directory, { recursive: true });
  }
  // Forward a stop request until this process is the supervisor, which then forwards it itself.
  const tell = (): boolean => process.kill(pid, "SIGUSR2");
  if (stop.aborted) tell();
  else stop.addEventListener("abort", tell, { once: true });
  // The working directory may be on the mount, or on a filesystem that will hang.
  process.chdir("/");
  const [program, ...before] = launch.command;
  const isOnTerminal = process.stdin.isTTY === true;
  try {
    const args = ["mount-keeper", config.mountpoint, ...[pid, fds.device, fds.memory].map(String), ...(isOnTerminal ? ["--terminal"] : [])];
    // After exec, the supervisor is small and has no secret in memory.
    const stopSignals: NodeJS.Signals[] = isOnTerminal ? ["SIGINT", "SIGTERM", "SIGHUP"] : ["SIGINT", "SIGTERM"];
    const become = prepareProgram(program, [launch.argv0, ...before, ...args], launch.env, Object.values(fds), stopSignals);
    // exec would lose a signal that was caught earlier.
    await untilSignalsHandled();
    become();
  } catch {
    // The binary is gone, so supervise without exec.
    stop.removeEventListener("abort", tell);
  }
  return await superviseMount(config.mountpoint, { pid, isOnTerminal, ...fds });
}

/** Another job may have filled /tmp, and a container's may be read-only. */
function createSocketDirectory(): string {
  try {
    return mkdtempSync(join(tmpdir(), "kiseki-"));
  } catch (error) {
    if (!existsSync("/dev/shm")) throw error;
    return mkdtempSync("/dev/shm/kiseki-");
  }
}

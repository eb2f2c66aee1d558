/** Boots a guest in QEMU, without a network. It sees the repository as /repo, read-only, and shares /exchange with the host. */
import { accessSync, constants, readFileSync } from "node:fs";
import { join } from "node:path";
import { outputOf } from "../../scripts/debian/command.ts";
import { onCleanUp, tempDirectory } from "../support/resources.ts";
import type { Guest } from "./guest.ts";

const REPO = join(import.meta.dir, "../..");
/** For a node and three mounts. */
const MEMORY_MIB = 4096;
/** The image is sparse. */
const DISK_SIZE = "16G";
const KERNEL_ARGS = [
  ...["quiet", "panic=-1", "mitigations=off", "cryptomgr.notests"],
  // Every process has its libraries at the same addresses, so QEMU translates them once.
  "norandmaps",
  // Checking and calibrating the timers spins on `pause`, which takes more than half of a boot under emulation.
  ...["no_timer_check", "nolapic_timer"],
  // Clearing and copying memory is slow under emulation, most of all with `rep` instructions, which X86_FEATURE_REP_GOOD (112) selects.
  ...["init_on_alloc=0", "transparent_hugepage=never", "clearcpuid=112"],
];

const MACHINES = {
  // Westmere has AES-NI and no AVX, which QEMU emulates slowly.
  amd64: { qemu: "qemu-system-x86_64", machine: "q35", cpu: "Westmere", console: "ttyS0" },
  // Neoverse N1 is Graviton 2's core. It has no pointer authentication, which QEMU emulates slowly.
  arm64: { qemu: "qemu-system-aarch64", machine: "virt", cpu: "neoverse-n1", console: "ttyAMA0" },
} as const;

export interface BootOptions {
  /** The guest's /exchange. The guest runs run.sh in it with bash, as root, in /repo. */
  exchange: string;
  timeoutMs: number;
  /** A directory whose files the guest finds in /tmp. That is much faster than copying them out of /exchange. */
  files?: string;
  /** Under emulation, advance the guest's clock by 1 ns per instruction. Timeouts in the guest then do not depend on the host's load. */
  instructionClock?: boolean;
  /** Receives the console's output as it appears. */
  onOutput?: (text: string) => void;
}

/** /dev/kvm alone is not enough: without VT-x or AMD-V it may be PVM, under which a stock kernel hangs at boot. */
function hasKvm(): boolean {
  try {
    accessSync("/dev/kvm", constants.R_OK | constants.W_OK);
  } catch {
    return false;
  }
  return /^flags\s*:.* (vmx|svm)\b/m.test(readFileSync("/proc/cpuinfo", "utf8"));
}

/** The guest's /tmp. The model tests compare with it, and the tmpfs of old kernels lacks O_DIRECT and user xattrs. */
async function createDisk(files: string | undefined): Promise<string> {
  const image = join(tempDirectory("disk-"), "ext4");
  const content = files === undefined ? [] : ["-d", files];
  await outputOf(["/sbin/mkfs.ext4", "-q", "-O", "^has_journal,^resize_inode", "-E", "lazy_itable_init=1", ...content, image, DISK_SIZE]);
  return image;
}

/** A comma in the value of a QEMU option is doubled. */
const quoted = (path: string): string => path.replaceAll(",", ",,");

function commandLine({ architecture, bootDirectory, root }: Guest, disk: string, options: BootOptions): string[] {
  const { qemu, machine, cpu, console } = MACHINES[architecture];
  const emulation = ["-accel", "tcg", "-cpu", cpu, ...(options.instructionClock ? ["-icount", "shift=0"] : [])];
  const share = (tag: string, path: string, access: string) => [
    "-virtfs",
    `local,mount_tag=${tag},path=${quoted(path)},security_model=none,multidevs=remap,readonly=${access === "ro" ? "on" : "off"}`,
  ];
  return [
    ...[qemu, "-machine", machine, "-m", String(MEMORY_MIB), "-nodefaults", "-no-user-config", "-no-reboot"],
    ...(architecture === "amd64" && hasKvm() ? ["-accel", "kvm", "-cpu", "host"] : emulation),
    ...["-display", "none", "-serial", "stdio", "-device", "virtio-rng-pci"],
    ...["-kernel", join(bootDirectory, "vmlinux"), "-initrd", join(bootDirectory, "initrd")],
    ...["-append", [`console=${console}`, ...KERNEL_ARGS].join(" ")],
    ...["-drive", `file=${quoted(disk)},format=raw,if=virtio,cache=unsafe`],
    ...share("usr", join(root, "usr"), "ro"),
    ...share("etc", join(root, "etc"), "ro"),
    ...share("repo", REPO, "ro"),
    ...share("exchange", options.exchange, "rw"),
  ];
}

/** Runs the guest until it powers off. @throws Error with the console's output when it times out or ends without an exit status. */
export async function boot(guest: Guest, options: BootOptions): Promise<{ status: number; output: string }> {
  const qemu = Bun.spawn(commandLine(guest, await createDisk(options.files), options), {
    stdio: ["ignore", "pipe", "pipe"],
    timeout: options.timeoutMs,
  });
  const end = () => qemu.kill("SIGKILL");
  onCleanUp({ end, endNow: end });
  const started = performance.now();
  const errors = qemu.stderr.text();
  let output = "";
  for await (const piece of qemu.stdout.pipeThrough(new TextDecoderStream())) {
    const text = piece.replaceAll("\r", "");
    output += text;
    options.onOutput?.(text);
  }
  await qemu.exited;
  const status = /GUEST_STATUS=(\d+)/.exec(output)?.[1];
  if (status !== undefined) return { status: Number(status), output };
  const printed = `${output}${await errors}`;
  if (performance.now() - started >= options.timeoutMs) throw new Error(`the guest still ran after ${options.timeoutMs} ms\n${printed}`);
  throw new Error(`the guest ended without an exit status\n${printed}`);
}

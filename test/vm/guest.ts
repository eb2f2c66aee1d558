// @needs qemu-system-x86_64
/** Builds a guest from Debian's packages: a kernel, an initramfs, and for another architecture the programs. Guests are cached. */
import { chmodSync, copyFileSync, mkdirSync, readdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { cachedDirectory } from "../../scripts/debian/cache.ts";
import { outputOf } from "../../scripts/debian/command.ts";
import { type DebianArchitecture, debianRoot, unpackDebianPackages } from "../../scripts/debian/packages.ts";

/** `flavour` completes the name of Debian's linux-image-* metapackage. The cloud flavours lack 9p and rdma_rxe. */
export const KERNELS = {
  "5.10": { suite: "bullseye", architecture: "amd64", flavour: "amd64" },
  "6.1": { suite: "bookworm", architecture: "amd64", flavour: "amd64" },
  "6.12": { suite: "bookworm-backports", architecture: "amd64", flavour: "amd64" },
  "6.1-arm64": { suite: "bookworm", architecture: "arm64", flavour: "arm64" },
  "6.12-arm64-16k": { suite: "bookworm-backports", architecture: "arm64", flavour: "arm64-16k" },
} as const;
export type KernelName = keyof typeof KERNELS;

/** Loaded at boot, in this order, with their dependencies. ext4 asks for crc32c by name at run time. */
const MODULES = ["virtio_pci", "virtio_rng", "9pnet_virtio", "9p", "virtio_blk", "crc32c_generic", "ext4", "fuse"];
/** An amd64 guest runs the host's programs. These are the programs of an arm64 guest. */
const ARM64_PROGRAMS = [
  "bash",
  "dash",
  "coreutils",
  "diffutils",
  "libc-bin",
  "findutils",
  "grep",
  "sed",
  "mount",
  "util-linux",
  "fuse3",
  "python3",
];
const INIT = join(import.meta.dir, "init.sh");
/** Offsets in an x86 image (Documentation/arch/x86/boot.rst). */
const BOOT_HEADER = { setupSectors: 0x1f1, payloadOffset: 0x248, payloadLength: 0x24c };
const SECTOR_BYTES = 512;
const XZ_MAGIC = Buffer.from("fd377a585a00", "hex");

export interface Guest {
  architecture: DebianArchitecture;
  /** Holds vmlinux and initrd. */
  bootDirectory: string;
  /** The tree whose usr/ the guest sees as /usr. */
  root: string;
}

/** Copies `modules` and their dependencies, uncompressed, under names that sort in load order. */
async function copyModules(kernel: string, release: string, modules: readonly string[], target: string): Promise<void> {
  await outputOf(["/sbin/depmod", "--basedir", kernel, release]);
  const modprobe = ["/sbin/modprobe", "--config", "/dev/null", "--dirname", kernel, "--set-version", release, "--show-depends", "--all"];
  const files = new Set((await outputOf([...modprobe, ...modules])).match(/(?<=^insmod ).*\.ko(\.xz)?/gm));
  mkdirSync(target);
  for (const [index, file] of [...files].entries()) {
    const copy = join(target, `${String(index).padStart(3, "0")}.ko${file.endsWith(".xz") ? ".xz" : ""}`);
    copyFileSync(file, copy);
    if (copy.endsWith(".xz")) await outputOf(["unxz", copy]);
  }
}

/** A kernel takes long to decompress itself under emulation. So QEMU gets the ELF file inside an x86 image, if that is in xz format. */
async function unpackKernel(source: string, target: string): Promise<void> {
  const image = readFileSync(source);
  const start = (image[BOOT_HEADER.setupSectors] + 1) * SECTOR_BYTES + image.readUInt32LE(BOOT_HEADER.payloadOffset);
  const payload = image.subarray(start, start + image.readUInt32LE(BOOT_HEADER.payloadLength));
  if (!payload.subarray(0, XZ_MAGIC.length).equals(XZ_MAGIC)) return copyFileSync(source, target);
  // The payload ends with its uncompressed size.
  writeFileSync(`${target}.xz`, payload.subarray(0, -Uint32Array.BYTES_PER_ELEMENT));
  await outputOf(["unxz", `${target}.xz`]);
}

/** @param moreModules kernel modules to load at boot, besides those that every guest needs */
export async function buildGuest(name: KernelName, moreModules: readonly string[] = []): Promise<Guest> {
  const { suite, architecture, flavour } = KERNELS[name];
  const modules = [...MODULES, ...moreModules];
  const bootDirectory = await cachedDirectory(`boot-${name}`, [KERNELS[name], modules, readFileSync(INIT, "utf8")], async (directory) => {
    const [kernel, initramfs] = [join(directory, "kernel"), join(directory, "initramfs")];
    const image = `?and(?name(^linux-image-[0-9]), ?reverse-depends(?exact-name(linux-image-${flavour})))`;
    await unpackDebianPackages(kernel, { suite, architecture, packages: [image] });
    const [release = ""] = readdirSync(join(kernel, "lib/modules"));
    await unpackKernel(join(kernel, `boot/vmlinuz-${release}`), join(directory, "vmlinux"));

    mkdirSync(initramfs);
    await copyModules(kernel, release, modules, join(initramfs, "modules"));
    const busybox = await debianRoot({ suite: "bookworm", architecture, packages: ["busybox-static"] });
    copyFileSync(join(busybox, "bin/busybox"), join(initramfs, "busybox"));
    copyFileSync(INIT, join(initramfs, "init"));
    chmodSync(join(initramfs, "init"), 0o755);
    await outputOf(["bash", "-o", "pipefail", "-c", "find . | cpio --create --format=newc --owner=0:0 --quiet >../initrd"], initramfs);
    for (const scratch of [kernel, initramfs]) rmSync(scratch, { recursive: true });
  });
  const root =
    architecture === "amd64"
      ? "/"
      : await debianRoot({ suite: "bookworm", architecture, packages: ARM64_PROGRAMS, withDependencies: true });
  return { architecture, bootDirectory, root };
}

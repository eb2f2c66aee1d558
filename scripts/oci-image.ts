/**
 * Writes an image with one layer as an OCI archive. The same input gives the same bytes. scripts/package runs it for kiseki's image:
 *
 *     oci-image.ts ROOT.tar amd64|arm64 OUT.tar
 */
import { mkdirSync, mkdtempSync, rmSync, symlinkSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join, resolve } from "node:path";
import { VERSION } from "#common/version.ts";
import { outputOf } from "./debian/command.ts";

const MEDIA_TYPE = "application/vnd.oci.image";

export interface Image {
  /** REPOSITORY:TAG */
  readonly name: string;
  readonly architecture: string;
  /** A tar file of the root directory. It stays uncompressed, because a push to a registry compresses it. */
  readonly layer: string;
  /** The image specification's `config`. */
  readonly config: object;
}

export function kisekiImage(layer: string, architecture: string, version = VERSION): Image {
  const labels = { title: "kiseki", version, licenses: "Apache-2.0" };
  const Labels = Object.fromEntries(Object.entries(labels).map(([key, value]) => [`org.opencontainers.image.${key}`, value]));
  // A name without a host would make a runtime that lacks the image fetch a stranger's from its default registry.
  const name = `localhost/kiseki:${version}`;
  return { name, architecture, layer, config: { Entrypoint: ["/usr/bin/kiseki"], Env: ["PATH=/usr/bin", "HOME=/tmp"], Labels } };
}

export async function writeImage({ name, architecture, layer, config }: Image, archive: string): Promise<void> {
  const layout = mkdtempSync(join(tmpdir(), "kiseki-image-"));
  const blobs = join(layout, "blobs/sha256");
  const describe = (type: string, bytes: Uint8Array) => {
    const hex = Bun.SHA256.hash(bytes, "hex");
    return { path: join(blobs, hex), descriptor: { mediaType: `${MEDIA_TYPE}.${type}`, digest: `sha256:${hex}`, size: bytes.length } };
  };
  const storeJson = (type: string, value: object) => {
    const bytes = Buffer.from(JSON.stringify(value));
    const { path, descriptor } = describe(`${type}.v1+json`, bytes);
    writeFileSync(path, bytes);
    return descriptor;
  };
  try {
    mkdirSync(blobs, { recursive: true });
    const root = describe("layer.v1.tar", await Bun.file(layer).bytes());
    symlinkSync(resolve(layer), root.path);
    const manifest = storeJson("manifest", {
      schemaVersion: 2,
      mediaType: `${MEDIA_TYPE}.manifest.v1+json`,
      config: storeJson("config", { architecture, os: "linux", config, rootfs: { type: "layers", diff_ids: [root.descriptor.digest] } }),
      layers: [root.descriptor],
    });
    const annotations = { "io.containerd.image.name": name, "org.opencontainers.image.ref.name": name };
    const manifests = [{ ...manifest, platform: { architecture, os: "linux" }, annotations }];
    writeFileSync(join(layout, "index.json"), JSON.stringify({ schemaVersion: 2, mediaType: `${MEDIA_TYPE}.index.v1+json`, manifests }));
    writeFileSync(join(layout, "oci-layout"), JSON.stringify({ imageLayoutVersion: "1.0.0" }));
    const fixed = ["--format=gnu", "--sort=name", "--mtime=@0", "--owner=0", "--group=0", "--numeric-owner", "--mode=u=rwX,go=rX"];
    await outputOf(["tar", "--create", "--dereference", ...fixed, "--file", resolve(archive), "oci-layout", "index.json", "blobs"], layout);
  } finally {
    rmSync(layout, { recursive: true, force: true });
  }
}

if (import.meta.main) {
  const [layer, architecture, archive] = process.argv.slice(2);
  if (layer === undefined || architecture === undefined || archive === undefined) {
    console.error("usage: oci-image.ts ROOT.tar amd64|arm64 OUT.tar");
    process.exit(2);
  }
  await writeImage(kisekiImage(layer, architecture), archive);
}

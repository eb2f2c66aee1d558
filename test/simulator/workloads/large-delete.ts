/** NODE-5, SNAP-3: a file has so many chunk references that the node deletes it in slices. It is built with copy_file_range, so it needs few chunks. */
import { REGION_BYTES } from "#client/fs/posix/offsets.ts";
import { OpenFlag } from "#client/fs/posix/vfs.ts";
import { KIB } from "#common/protocol/limits.ts";
import { DROP_AT_ONCE_MAX } from "#node/metadata/tables/drops.ts";
import type { Application } from "../application.ts";
import { attempt, Write } from "../checks.ts";
import { Model } from "../model.ts";
import type { Setting, Workload } from "./workload.ts";

/** Too large to stay inline. */
const PIECE_BYTES = 33 * KIB;
/** Holes between the pieces keep them from being merged. */
const STRIDE_BYTES = 40 * KIB;
/** The start of a piece names it. */
const SAMPLE_BYTES = 16;
const BUILDS_MAX = 2;

export function largeDelete({ world, directory, namespace, random }: Setting): Workload {
  const path = `${directory}/large`;
  // With 260, one record takes more than a slice.
  const pieces = random.chance(0.05) ? 260 : 24;
  const regions = Math.floor(DROP_AT_ONCE_MAX / pieces) + random.integer(1, 3);
  const samples = [0, regions >> 1, regions - 1].flatMap((region) => [0, pieces - 1].map((piece) => ({ region, piece })));
  let builds = 0;

  const model = new Model(world, [path], (app) =>
    app.withFile(path, OpenFlag.O_RDONLY, async (file) => {
      let text = "";
      for (const { region, piece } of samples) text += await app.read(file, region * REGION_BYTES + piece * STRIDE_BYTES, SAMPLE_BYTES);
      return text;
    }),
  );

  function build(app: Application): Promise<void> {
    builds++;
    const texts = Array.from({ length: pieces }, () => new Write(app, PIECE_BYTES).text);
    const sampled = samples.map(({ piece }) => texts[piece].slice(0, SAMPLE_BYTES)).join("");
    return model.change(app, { [path]: sampled }, () =>
      app.withFile(path, OpenFlag.O_RDWR | OpenFlag.O_CREAT | OpenFlag.O_TRUNC, async (file) => {
        for (const [piece, text] of texts.entries()) {
          await app.write(file, text, piece * STRIDE_BYTES);
          await app.fsync(file);
        }
        for (let region = 1; region < regions; region++) await app.copyRange(file, 0, file, region * REGION_BYTES, pieces * STRIDE_BYTES);
      }),
    );
  }

  async function step(app: Application): Promise<void> {
    if (!model.current(path)) return builds < BUILDS_MAX && app.random.chance(0.5) ? await build(app) : undefined;
    if (app.random.chance(0.7)) return await model.checkLive(app, path);
    const how = app.random.pick(["unlink", "truncate", "replace"]);
    const truncate = (name: string) => app.withFile(name, OpenFlag.O_WRONLY | OpenFlag.O_CREAT | OpenFlag.O_TRUNC, async () => {});
    await model.change(app, { [path]: how === "unlink" ? null : "" }, async () => {
      if (how === "unlink") return await app.remove("unlink", path);
      await truncate(how === "truncate" ? path : `${path}.new`);
      if (how === "replace") await app.rename(`${path}.new`, path);
    });
  }

  return {
    steps: [(app) => attempt(app, () => step(app))],
    setUp: build,
    verify: model.verify,
    checkSnapshot: async (app, period, ns) => (ns === namespace ? await model.checkSnapshot(app, period) : undefined),
  };
}

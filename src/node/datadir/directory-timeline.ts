/** The timeline of a single node, in DIR/history.json. Backups leave it out, so a restored directory has none. */
import { statSync } from "node:fs";
import { join } from "node:path";
import { z } from "zod";
import { Serial } from "#common/async/serial.ts";
import { replaceFile } from "#common/process/replace-file.ts";
import type { DataDirectory } from "./data-directory.ts";
import { readStateFile } from "./state-file.ts";
import { advanced, hasPosition, newRun, type Position, runsSchema, type Timeline } from "./timeline.ts";

const fileSchema = z.object({ runs: runsSchema, isGuest: z.boolean(), term: z.int().optional() });
type TimelineFile = z.infer<typeof fileSchema>;

/** Identifies a data directory by a file that never changes. A rename keeps the result, and a copy does not. */
export function homeOf({ pki }: DataDirectory): string {
  const { ino, birthtimeMs } = statSync(join(pki, "cluster"));
  return `inode ${ino} ${Math.floor(birthtimeMs)}`;
}

export class DirectoryTimeline implements Timeline {
  readonly name: string;
  latest: Position | null = null;
  readonly #directory: DataDirectory;
  readonly #run = newRun();
  readonly #writes = new Serial();
  #file: TimelineFile;

  /** @throws Error, one line */
  constructor(directory: DataDirectory) {
    this.name = directory.path;
    this.#directory = directory;
    this.#file = readStateFile(directory.timeline, fileSchema) ?? { runs: [], isGuest: false };
  }

  async home(): Promise<string> {
    return homeOf(this.#directory);
  }

  async contains(position: Position): Promise<boolean> {
    return hasPosition(this.#file.runs, position);
  }

  advance(): Promise<void> {
    return this.#writes.run(async () => {
      const { runs, position } = advanced(this.#file.runs, "", this.#run);
      await this.#write({ ...this.#file, runs });
      this.latest = position;
    });
  }

  async isGuest(): Promise<boolean> {
    return this.#file.isGuest;
  }

  setGuest(isGuest: boolean): Promise<void> {
    return this.#writes.run(() => this.#write({ ...this.#file, isGuest }));
  }

  async term(): Promise<number | null> {
    return this.#file.term ?? null;
  }

  setTerm(term: number): Promise<void> {
    return this.#writes.run(() => this.#write({ ...this.#file, term }));
  }

  async #write(file: TimelineFile): Promise<void> {
    await replaceFile(this.#directory.timeline, `${JSON.stringify(file)}\n`);
    this.#file = file;
  }
}

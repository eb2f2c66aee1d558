/** The entry of a reader thread. src/client/fuse/readers/reader-threads.ts has the rules. */
import type { ReaderLink } from "#client/fuse/readers/reader-link.ts";
import { ReaderLoop } from "#client/fuse/readers/reader-loop.ts";
import { StagedFiles, type StagedSnapshot } from "#client/staging/readers/staged-files.ts";
import { nameProcess } from "#ffi/libc/process-name.ts";

declare const self: Worker;

function serve(link: ReaderLink, snapshot: StagedSnapshot): void {
  using files = new StagedFiles(snapshot);
  using loop = new ReaderLoop(link, files);
  nameProcess("reader");
  loop.run();
}

self.onmessage = ({ data }: MessageEvent<[ReaderLink, StagedSnapshot]>): void => {
  // Without a listener the thread exits, also after an error.
  self.onmessage = null;
  serve(...data);
};

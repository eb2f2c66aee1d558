/** Checks, copies, renames and deletes a database's file together with its sums (page-sums.ts). */
import { closeSync, existsSync, fstatSync, openSync, readFileSync, readSync, renameSync, rmSync, statSync } from "node:fs";
import { copyFile } from "node:fs/promises";
import { setImmediate as nextTurn } from "node:timers/promises";
import { PAGE_BYTES } from "#ffi/sqlite/page-hooks.ts";
import { ENTRY_BYTES, firstUnknownPage, PageSums, removeSums, sumsPath } from "./page-sums.ts";

/** Checking this many pages takes a fraction of a millisecond. */
export const STEP_PAGES = 64;

const buffer = new Uint8Array(STEP_PAGES * PAGE_BYTES);

/** The number of a file's pages, including a last one that was cut. */
export function pagesOf(fd: number): number {
  return Math.ceil(fstatSync(fd).size / PAGE_BYTES);
}

/** The pages that fail their checksum, among up to STEP_PAGES from `first` to `last`. Unknown sums are set. @throws system errors */
export function badPagesAmong(database: string, fd: number, first: number, last: number): number[] {
  using sums = new PageSums(database);
  const count = Math.max(0, Math.min(STEP_PAGES, last - first + 1));
  const bytes = readSync(fd, buffer, 0, count * PAGE_BYTES, (first - 1) * PAGE_BYTES);
  const bad: number[] = [];
  for (let i = 0; i < count; i++) {
    const end = (i + 1) * PAGE_BYTES;
    if (!sums.accepts(first + i, end <= bytes ? buffer.subarray(end - PAGE_BYTES, end) : null)) bad.push(first + i);
  }
  return bad;
}

/** Whether a database has sums that follow its pages. */
export function hasSums(database: string): boolean {
  using sums = new PageSums(database, true);
  return existsSync(sumsPath(database)) && !sums.isOutdated;
}

/**
 * The pages that fail their checksum, in a database that is closed and has no WAL. Afterwards every page has a sum.
 * @throws system errors
 */
export async function badPagesOf(database: string): Promise<number[]> {
  if (!hasSums(database)) removeSums(database);
  using opened = new DisposableStack();
  const fd = opened.adopt(openSync(database, "r"), closeSync);
  const last = pagesOf(fd);
  const bad: number[] = [];
  for (let first = 1; first <= last; first += STEP_PAGES) {
    for (const page of badPagesAmong(database, fd, first, last)) bad.push(page);
    await nextTurn();
  }
  return bad;
}

/** Gives each page of a new database a sum, unless it has one. Otherwise a page would be unprotected until its first read. */
export async function addSums(database: string): Promise<void> {
  await badPagesOf(database);
}

/**
 * The first pages of the steps of STEP_PAGES that cover all pages without a sum. It does not open the database, so that may be in use.
 * @throws system errors
 */
export function stepsWithoutSums(database: string): number[] {
  const last = Math.floor((statSync(database, { throwIfNoEntry: false })?.size ?? 0) / PAGE_BYTES);
  const sums = new Uint8Array((last + 1) * ENTRY_BYTES);
  if (hasSums(database)) sums.set(readFileSync(sumsPath(database)).subarray(0, sums.length));
  const entries = new Uint32Array(sums.buffer);
  const steps: number[] = [];
  for (let page = firstUnknownPage(entries, 1, last); page !== null; page = firstUnknownPage(entries, page + STEP_PAGES, last))
    steps.push(page);
  return steps;
}

/** Names bad pages in a message. */
export function describeBadPages(pages: readonly number[]): string {
  return pages.length === 1 ? `page ${pages[0]} fails its checksum` : `page ${pages[0]} and ${pages.length - 1} more fail their checksums`;
}

/** Call it for sums that were copied while their database was open. */
export function markCopyClosed(copy: string): void {
  if (!existsSync(sumsPath(copy))) return;
  using sums = new PageSums(copy);
  sums.markClosed();
}

/** Gives the copy of a database the sums of the original, so that a bad page does not pass for a good one there. @throws system errors */
export async function copySums(database: string, copy: string): Promise<void> {
  removeSums(copy);
  if (!hasSums(database)) return;
  await copyFile(sumsPath(database), sumsPath(copy));
  markCopyClosed(copy);
}

/** Replaces `to` with a closed database. After a crash, it has its own sums or none. @throws system errors */
export function renameDatabase(from: string, to: string): void {
  removeSums(to);
  renameSync(from, to);
  if (existsSync(sumsPath(from))) renameSync(sumsPath(from), sumsPath(to));
}

/** Deletes a closed database, if it exists. @throws system errors */
export function removeDatabase(database: string): void {
  for (const path of [sumsPath(database), database]) rmSync(path, { force: true });
}

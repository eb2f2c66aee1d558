/**
 * Reads the list of a database file's unused pages (sqlite.org/fileformat.html, 1.5). It is a chain of trunk pages, each with the numbers
 * of leaf pages. SQLite never reads the content of a leaf.
 */
import { read } from "node:fs";
import { NodeError } from "#common/protocol/errors.ts";
import { PAGE_BYTES } from "../tables/database.ts";

/** Offsets in the file's header. */
const PAGE_SIZE_AT = 16;
const PAGE_COUNT_AT = 28;
const FIRST_TRUNK_AT = 32;
const FREE_COUNT_AT = 36;
/** Offsets in a trunk, after the number of the next one. */
const LEAF_COUNT_AT = 4;
const LEAVES_AT = 8;
const NUMBER_BYTES = 4;

export const FREE_LEAF = 1;
const FREE_TRUNK = 2;

/**
 * Returns a byte for each page of the file, which is FREE_LEAF for a leaf. The file must be fully checkpointed, and must not change.
 * @throws NodeError "damaged" unless the whole list is consistent; the reason of `stop`; system errors
 */
export async function readFreePages(fd: number, stop: AbortSignal): Promise<Uint8Array> {
  const header = await readPage(fd, 1);
  requireIntact(header.readUInt16BE(PAGE_SIZE_AT) === PAGE_BYTES);
  const pages = new Uint8Array(header.readUInt32BE(PAGE_COUNT_AT));
  let count = 0;
  const add = (number: number, kind: number): void => {
    requireIntact(number > 1 && pages[number - 1] === 0);
    pages[number - 1] = kind;
    count++;
  };
  for (let number = header.readUInt32BE(FIRST_TRUNK_AT); number !== 0; ) {
    stop.throwIfAborted();
    add(number, FREE_TRUNK);
    const trunk = await readPage(fd, number);
    const end = LEAVES_AT + trunk.readUInt32BE(LEAF_COUNT_AT) * NUMBER_BYTES;
    requireIntact(end <= PAGE_BYTES);
    for (let at = LEAVES_AT; at < end; at += NUMBER_BYTES) add(trunk.readUInt32BE(at), FREE_LEAF);
    number = trunk.readUInt32BE(0);
  }
  requireIntact(count === header.readUInt32BE(FREE_COUNT_AT));
  return pages;
}

function requireIntact(isIntact: boolean): void {
  if (!isIntact) throw new NodeError("damaged", "the database's list of free pages is corrupt");
}

/** Pages are numbered from 1. */
async function readPage(fd: number, number: number): Promise<Buffer> {
  const page = Buffer.alloc(PAGE_BYTES);
  const count = await new Promise<number>((resolve, reject) => {
    read(fd, page, 0, PAGE_BYTES, (number - 1) * PAGE_BYTES, (error, bytes) => (error ? reject(error) : resolve(bytes)));
  });
  requireIntact(count === PAGE_BYTES);
  return page;
}

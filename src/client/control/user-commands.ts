/**
 * Commands that any user of a mount may send. The control socket belongs to the mount's user, so these travel as ioctls on a directory of
 * the mount, and the kernel tells the mount process who sends them.
 *
 * SEND carries a request and returns the first part of the response. FETCH, on the same descriptor, returns the next part. The argument of
 * both is a frame: u32le bytes in this part, u32le bytes that remain after it, then that part of a JSON text.
 *
 * A command with a `job` may respond with its progress instead of a result. It then pauses until the same request is sent again.
 *
 * The kernel forwards ioctls from read-only mounts too. So a job that changes something first pauses with the directories concerned in
 * `prove`, and its sender sets WRITE_PROOF_XATTR on each. Entries in any other directory fail with EROFS.
 *
 * Paths start at the directory: "" is the directory itself, and "/a/b" lies below it. They have one character for each byte.
 */
import { z } from "zod";

/** The size field of an ioctl's number has 14 bits. */
export const FRAME_BYTES = 16_376;
export const FRAME_HEADER_BYTES = 8;

/** _IOWR(0xb9, number, frame), asm-generic/ioctl.h */
const IOCTL_BASE = 0xc000_b900 + FRAME_BYTES * 0x1_0000;
export const CommandIoctl = { SEND: IOCTL_BASE + 0x6b, FETCH: IOCTL_BASE + 0x6c } as const;

/**
 * An extended attribute that is set to a job's id; nothing is stored. For a name in `system`, the kernel checks that the mount is writable,
 * and no permission of the directory (xattr_permission() in fs/xattr.c).
 */
export const WRITE_PROOF_XATTR = "system.kiseki.write_proof";

const path = z.string().refine((text) => {
  const [first, ...names] = text.split("/");
  return first === "" && names.every((name) => name !== "." && name !== ".." && /^[^\0\u0100-\uffff]{1,255}$/.test(name));
});

const job = z.uuid().optional();
/** The sender understands `prove`. A mount of 0.10.0 asks for proofs only then. */
const proves = z.boolean().optional();

export const userCommandSchema = z.discriminatedUnion("command", [
  z.object({ command: z.literal("quota") }),
  z.object({ command: z.literal("subdir") }),
  /** `treePath`: the same file's path as a dataset would have it. */
  z.object({ command: z.literal("info"), path, treePath: z.string() }),
  z.object({ command: z.literal("physical-sizes"), paths: z.array(path) }),
  z.object({ command: z.literal("compact"), path, job: z.uuid() }),
  /** `reportsHidden` asks for an object with `hasHidden`, in place of the bare list. */
  z.object({ command: z.literal("trash-list"), path, sinceMs: z.number(), job, reportsHidden: z.boolean().optional() }),
  z.object({ command: z.literal("trash-restore"), path, to: path, sinceMs: z.number(), job, proves }),
  z.object({ command: z.literal("trash-empty"), path, allUsers: z.boolean(), job, proves }),
]);
export type UserCommand = z.infer<typeof userCommandSchema>;

/** A command's progress, in entries of the trash, or in bytes that a compaction copies. `total` is null while the trash is being read. */
const progressSchema = z.object({ done: z.number(), total: z.number().nullable() });
export type CommandProgress = z.infer<typeof progressSchema>;

/** `error` is a message for the user. */
export const userResponseSchema = z.object({
  result: z.unknown().optional(),
  error: z.string().optional(),
  progress: progressSchema.optional(),
  prove: z.array(path).optional(),
});
export type UserResponse = z.infer<typeof userResponseSchema>;

/** `isMoved`: the subdir option's path no longer leads to the mounted directory. */
export const subdirStateSchema = z.object({ isMoved: z.boolean() });

/** The name of the errno with which one file has failed. */
const failure = z.object({ code: z.string() });

/** `isSparse`: the file has dead or scattered bytes that are worth compacting. */
export const physicalSizeSchema = z.object({ physicalBytes: z.number(), isSparse: z.boolean() }).or(failure);
export type PhysicalSize = z.infer<typeof physicalSizeSchema>;

export const compactedSchema = z
  .object({ copiedBytes: z.number(), freedBytes: z.number(), sharedBytes: z.number(), scatteredBytes: z.number().optional() })
  .or(failure);
export type Compacted = z.infer<typeof compactedSchema>;

export const trashListSchema = z.array(
  z.object({
    path: z.string(),
    type: z.string(),
    bytes: z.number(),
    uid: z.number(),
    deletedMs: z.number(),
    /** The entry's expiry, or null if the entry does not state it. */
    expiresMs: z.number().nullable(),
  }),
);
export type TrashList = z.infer<typeof trashListSchema>;

/** Whether the command has omitted entries that the user may not see or restore. A mount of 0.10.0 omits it. */
const hasHidden = z.boolean().optional();

export const trashListedSchema = z.union([z.object({ entries: trashListSchema, hasHidden }), trashListSchema]);

/** `code` is the name of an errno. */
const failures = z.array(z.object({ path: z.string(), code: z.string() }));

export const trashRestoredSchema = z.object({ files: z.number(), directories: z.number(), failures, hasHidden });

/** `others`: for root, the entries of other users that remain. */
export const trashEmptiedSchema = z.object({ entries: z.number(), bytes: z.number(), others: z.number(), failures, hasHidden });

/** A mount tells the identity of each directory, so that `kiseki sync` recognizes it in another mount or in a kiseki:// location. */
import { z } from "zod";

/** The extended attribute with a directory's lineage. Every directory has it, and none lists it. Its value is JSON. */
export const LINEAGE_XATTR = "system.kiseki.lineage";

export const lineageSchema = z.object({
  /** The directory's identities. There is one, except for a root with several namespaces, which stands for all of theirs. */
  identities: z.array(z.string()),
  /** The identities of the directory's ancestors up to the namespace's root, also above a mounted subdirectory. */
  ancestors: z.array(z.string()),
});
export type Lineage = z.infer<typeof lineageSchema>;

export const NO_LINEAGE: Lineage = { identities: [], ancestors: [] };

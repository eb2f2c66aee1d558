/** A mount tells the identity of each directory, so that `kiseki sync` recognizes it in another mount or in a kiseki:// location. */
import { z } from "zod";

/** Every directory has it, and none lists it. Its value is JSON. */
export const LINEAGE_XATTR = "system.kiseki.lineage";

export const lineageSchema = z.object({
  /** One, except for a root with several namespaces, which stands for all of theirs. */
  identities: z.array(z.string()),
  /** Up to the namespace's root, also above a mounted subdirectory. */
  ancestors: z.array(z.string()),
});
export type Lineage = z.infer<typeof lineageSchema>;

export const NO_LINEAGE: Lineage = { identities: [], ancestors: [] };

/** Validates --fabric-interface for the commands that take no mount options. */
import { usageError } from "#common/process/failure.ts";
import { INTERFACE_EXPECTED, isFabricInterface } from "#common/protocol/fabric/providers.ts";

/** @returns an address or device, or null if the option is not given @throws CommandError if it is neither */
export function fabricInterfaceOf({ fabricInterface }: { readonly fabricInterface?: string }): string | null {
  if (fabricInterface === undefined) return null;
  if (!isFabricInterface(fabricInterface)) throw usageError(`--fabric-interface ${fabricInterface}: expected ${INTERFACE_EXPECTED}`);
  return fabricInterface;
}

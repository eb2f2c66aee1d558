/** The command line's error for an address that cannot be served. */
import { CommandError, ExitStatus } from "#common/process/failure.ts";
import { type Address, formatAddress } from "#common/protocol/address.ts";

/** @param option that named the address */
export function pageFailure(option: string, address: Address, error: unknown): CommandError {
  const { code, message } = error as NodeJS.ErrnoException;
  const where = `${option}: ${formatAddress(address)}`;
  if (code === "EADDRINUSE")
    return new CommandError(ExitStatus.failure, `${where} is already in use; choose another HOST:PORT`, { cause: error });
  // Our own errors already have a complete message.
  if (code === undefined) return new CommandError(ExitStatus.failure, `${option}: ${message}`, { cause: error });
  return new CommandError(ExitStatus.failure, `${where} can't be listened on (${message}); choose another HOST:PORT`, { cause: error });
}

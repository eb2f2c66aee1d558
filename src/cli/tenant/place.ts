/** Implements `kiseki tenant place`. */

import { existsSync } from "node:fs";
import { resolve } from "node:path";
import { formatChunksPlace } from "#common/config/chunks-place.ts";
import { messageOf } from "#common/message-of.ts";
import { CommandError, ExitStatus } from "#common/process/failure.ts";
import { placeTenant, storeOfTenant } from "#node/chunks/placement/place-tenant.ts";
import { DataDirectory } from "#node/datadir/data-directory.ts";
import { askNode } from "#node/maintenance/control-client.ts";
import { setStoreAccess } from "#node/maintenance/settings.ts";
import { changeSettings } from "../shared/connect/change-settings.ts";
import { notRunning } from "../shared/connect/node-address.ts";
import { accessOf, chunksOf } from "../shared/options/chunks-options.ts";
import { checkTenantName } from "../shared/options/tenant-name.ts";
import type { TenantPlaceOptions } from "./options.ts";

/** @throws CommandError */
export async function placeTenantCommand(name: string, options: TenantPlaceOptions): Promise<void> {
  checkTenantName(name);
  const { place } = chunksOf(options);
  const access = accessOf(options);
  const directory = new DataDirectory(resolve(options.dataDir));
  if (!existsSync(directory.database)) throw new CommandError(ExitStatus.failure, `${directory.path}: not a storage node's data directory`);
  try {
    const chunks = place === undefined ? await storeOfTenant(directory, name) : formatChunksPlace(place);
    if (place !== undefined) {
      // A stopped member's directory may be a copy, and the store is that of the live cluster.
      if (existsSync(directory.member) && (await askNode(directory, "/settings", { method: "GET" })) === null)
        throw notRunning(directory.path);
      await placeTenant(directory, name, chunks, access);
      await changeSettings(directory, setStoreAccess, { tenant: name, access });
    }
    process.stdout.write(`${name}\t${chunks}\n`);
  } catch (error) {
    if (error instanceof CommandError) throw error;
    throw new CommandError(ExitStatus.failure, messageOf(error), { cause: error });
  }
}

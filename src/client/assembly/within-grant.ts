/** Fits a client's settings to the scope of its grant, so that a grant needs no further options. The node enforces the scope. */

import type { Credentials } from "#client/crypto/credentials.ts";
import type { SealedGrant } from "#client/crypto/grant-keys.ts";
import { type ClientConfig, GivenOptions, type MountConfig, resolveClientConfig, resolveMountConfig } from "#common/config/mount-config.ts";
import type { GivenOption } from "#common/config/mount-options.ts";
import { CommandError, ExitStatus } from "#common/process/failure.ts";

const source = "the grant";

/**
 * The options that a grant implies. Without the option `namespace`, a client shows the whole grant. It is read-only if the grant can write
 * to none of its namespaces, as mount(8) does it for a write-protected device.
 * @throws CommandError for a namespace or snapshot outside the grant
 */
function optionsOf({ namespaces }: SealedGrant, asked: ClientConfig, given: readonly GivenOption[]): GivenOption[] {
  const isGiven = given.some(({ name }) => name === "namespace");
  const shown =
    !isGiven || asked.namespaces === "all"
      ? namespaces
      : asked.namespaces.map(
          (wanted) => namespaces.find(({ name }) => name === wanted) ?? refuseOutsideGrant(`namespace ${wanted}`, namespaces),
        );
  const options: GivenOption[] = shown.some(({ isWritable }) => isWritable) ? [] : [{ name: "ro", text: "true", source }];
  const only = shown.length === 1 && asked.namespaces !== "all" ? shown[0] : undefined;
  if (!isGiven) options.push({ name: "namespace", text: only?.name ?? "all", source });
  if (only?.snapshot == null) return options;
  if (asked.snapshot !== null && asked.snapshot !== only.snapshot.name) refuseOutsideGrant(`snapshot ${asked.snapshot}`, namespaces);
  return [...options, { name: "snapshot", text: only.snapshot.name, source }];
}

export function refuseOutsideGrant(what: string, namespaces: SealedGrant["namespaces"]): never {
  const names = namespaces.map(({ name, snapshot }) => (snapshot === null ? name : `${name}@${snapshot.name}`));
  throw new CommandError(ExitStatus.notAuthorized, `${what}: not in this grant, which has ${names.join(", ")}`);
}

/** `asked` was resolved from `given`. @throws CommandError, ConfigError */
export function withinGrant(asked: ClientConfig, given: readonly GivenOption[], { grant }: Credentials): ClientConfig {
  return grant === undefined ? asked : resolveClientConfig(new GivenOptions([optionsOf(grant, asked, given), given]));
}

/** The grant's options become given ones, which a live upgrade keeps. @throws CommandError, ConfigError */
export function mountWithinGrant(asked: MountConfig, { grant }: Credentials): MountConfig {
  const { mountpoint, given, kernelFlags } = asked;
  return grant === undefined ? asked : resolveMountConfig(mountpoint, [optionsOf(grant, asked, given), given], kernelFlags);
}

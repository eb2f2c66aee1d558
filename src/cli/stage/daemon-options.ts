/** A daemon that is given a location, or a path inside a mount, must stage from its tenant, namespace and snapshot. */

import { formatLocation, type Location } from "#client/sync/location.ts";
import { optionLayers } from "#common/config/config-file.ts";
import { GivenOptions } from "#common/config/mount-config.ts";
import type { GivenOption } from "#common/config/mount-options.ts";
import { parseMountSpec } from "#common/config/mount-spec.ts";
import { usageError } from "#common/process/failure.ts";
import type { MountEntry } from "#common/process/system/mountinfo.ts";
import { findMount } from "../shared/mounts/find-mount.ts";
import type { NamedDataset } from "./datasets.ts";
import { treeOf } from "./pools.ts";

/** The mount's settings rank below the command line and above the environment. @throws CommandError: they contradict each other */
export function daemonOptions(typed: readonly GivenOption[], datasets: readonly NamedDataset[]): GivenOptions {
  const mounts = datasets.flatMap(({ mount }) => mount ?? []);
  const [first] = mounts;
  const locations = datasets.flatMap(({ location }) => location ?? []);
  const given = new GivenOptions(
    optionLayers(typed, first === undefined ? locations.slice(0, 1).flatMap(optionsOfLocation) : optionsOf(first)),
  );
  const root = rootOf(given.require("namespace"));
  const other = locations.find(({ namespace, snapshot }) => namespace !== root || snapshot !== given.read("snapshot"));
  if (other !== undefined) {
    const cause = `the daemon would stage from ${treeOf(given.read("snapshot"))} of ${given.require("namespace")}`;
    throw usageError(`${formatLocation(other)}: ${cause}; name only one namespace and snapshot`);
  }
  for (const { source, mountpoint } of mounts) {
    const own = new GivenOptions([parseMountSpec(source)]);
    const snapshot = findMount(mountpoint)?.snapshot ?? null;
    if (snapshot !== given.read("snapshot")) {
      const conflict = `${mountpoint} shows ${treeOf(snapshot)}, but the daemon would stage from ${treeOf(given.read("snapshot"))}`;
      throw usageError(`${conflict}; give the path from the mount's root instead`);
    }
    if (own.read("tenant") === given.read("tenant") && rootOf(own.require("namespace")) === root) continue;
    throw usageError(
      `${mountpoint} shows ${source}, but the daemon would stage from another tenant or namespace; give the path from the mount's root instead`,
    );
  }
  return given;
}

function optionsOfLocation(location: Location): GivenOption[] {
  return (["namespace", "snapshot"] as const).flatMap((name) => {
    const text = location[name];
    return text === null ? [] : [{ name, text, source: formatLocation(location) }];
  });
}

function optionsOf({ source, mountpoint }: MountEntry): GivenOption[] {
  const entry = findMount(mountpoint);
  const recorded = (["credentials", "snapshot"] as const).flatMap((name) => {
    const text = entry?.[name] ?? null;
    return text === null ? [] : [{ name, text, source }];
  });
  return [...parseMountSpec(source), ...recorded];
}

/** The namespace at the root of the tree; null: several, each in a directory of its name. */
export function rootOf(namespaces: readonly string[] | "all"): string | null {
  return namespaces === "all" || namespaces.length > 1 ? null : (namespaces[0] ?? null);
}

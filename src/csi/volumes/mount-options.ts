/** The mount options that a volume may have. Mounts run as root on the machine, so none of these names a path, command, address or volume. */
import { ConfigError } from "#common/config/config-error.ts";
import { GivenOptions } from "#common/config/mount-config.ts";
import { parseMountWords } from "#common/config/mount-options.ts";
import { InvalidVolume, quoted } from "./volume-error.ts";

/** Every volume has the first three anyway, and the last is for fstab. */
const WITHOUT_EFFECT = ["nosuid", "nodev", "allow_other", "_netdev"];
const FLAGS = [
  ...["ro", "rw", "exec", "noexec", "noatime", "relatime", "sync", "dirsync"],
  ...["acl", "noacl", "wsync", "nowsync", "hard", "soft", "writeback_cache", "nopassthrough", "allow_idmap"],
  ...WITHOUT_EFFECT,
];
const SETTINGS = [
  ...["cache_mode", "cache_l1_max", "cache_l2_max", "meta_ttl_ms", "attr_timeout", "entry_timeout"],
  ...["timeo", "local_lock", "consistency", "shared_mmap", "trash_days", "uid", "gid", "max_readahead"],
];
/** A value has no comma or backslash, so that it cannot begin another option. */
const VALUE_PATTERN = /^[\w.: ]{1,64}$/;
/** This limit exceeds the number of options that exist. */
const OPTIONS_MAX = 64;

/** The values of options that allowedOptions() has returned. @throws ConfigError */
export function valuesOf(words: readonly string[]): GivenOptions {
  return new GivenOptions([parseMountWords(words).given]);
}

/** Whether one mount serves both lists. A bind mount can be read-only by itself, so ro and rw do not count. */
export function isSameEffect(first: readonly string[], second: readonly string[]): boolean {
  const effectOf = (words: readonly string[]): string => words.filter((word) => !["ro", "rw", ...WITHOUT_EFFECT].includes(word)).join();
  return effectOf(first) === effectOf(second);
}

function check(word: string): void {
  if (FLAGS.includes(word)) return;
  const [, name = word, value = ""] = /^([^=]*)=(.*)$/s.exec(word) ?? [];
  if (FLAGS.includes(name)) throw new InvalidVolume(`mount option ${name}: takes no value`);
  // Only the name is repeated: the value of an option such as passphrase_command may be a secret.
  if (!SETTINGS.includes(name))
    throw new InvalidVolume(`mount option ${quoted(name)}: not allowed for a volume; use ${[...FLAGS, ...SETTINGS].join(", ")}`);
  if (!VALUE_PATTERN.test(value)) throw new InvalidVolume(`mount option ${quoted(word)}: expected ${name}=VALUE; see: kiseki mount --help`);
  // A name would be looked up in the plugin's image, not in the pod's.
  if ((name === "uid" || name === "gid") && !/^\d+$/.test(value)) throw new InvalidVolume(`mount option ${word}: expected a number`);
  try {
    const { given } = parseMountWords([word]);
    for (const option of given) valuesOf([word]).read(option.name);
  } catch (error) {
    if (error instanceof ConfigError) throw new InvalidVolume(error.message.replace(/^-o /, "mount option "));
    throw error;
  }
}

/**
 * Splits lists of options into words, and checks them.
 * @throws InvalidVolume
 */
export function allowedOptions(texts: readonly string[]): string[] {
  const words = texts.flatMap((text) => text.split(/[,\n]/).map((word) => word.trim())).filter((word) => word !== "");
  if (words.length > OPTIONS_MAX) throw new InvalidVolume(`more than ${OPTIONS_MAX} mount options; give each once`);
  for (const word of words) check(word);
  return words;
}

// @needs coreutils, busybox
/** The variants of the basic programs that a host may have instead of GNU's. */

/** Debian's uutils is old. KISEKI_TEST_UUTILS names the multi-call binary of another release. */
const UUTILS = process.env.KISEKI_TEST_UUTILS ?? "/usr/bin/coreutils";
const PROGRAMS = {
  uutils: { binary: UUTILS, list: "ls /usr/lib/cargo/bin/coreutils" },
  // The tests and the Slurm scripts need util-linux for the omitted ones.
  BusyBox: { binary: "/bin/busybox", list: "busybox --list | grep -vxE 'setpriv|setsid|logger|u?mount'" },
};
type Variant = keyof typeof PROGRAMS;
export const VARIANTS = Object.keys(PROGRAMS) as Variant[];

/** A shell command that fills a directory for the start of PATH. */
export function linkPrograms(variant: Variant, directory: string): string {
  const { binary, list } = PROGRAMS[variant];
  return `mkdir -p ${directory} && for name in $(${list}); do ln -s ${binary} "${directory}/$name"; done`;
}

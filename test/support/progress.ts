/** kiseki's output without the lines ("kiseki: flushing /mnt ...") that it prints only when a step takes seconds, as on a loaded machine. */
export function withoutProgress(output: string): string {
  return output.replace(/^kiseki: (?:.* \.\.\.|sync: .*|staging \/.*: .* of .*)$\n?/gm, "");
}

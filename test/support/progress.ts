/** The lines that kiseki prints only when a step takes seconds, as on a loaded machine. The patterns are narrow, so as to match no error. */
const PROGRESS = [
  /(?:flushing|(?:the command has exited; )?waiting for|wiping the disk cache:) .* \.\.\./,
  /(?:import|recover|move|backup|restore|checking): [\d,]+ of [\d,]+ chunks?(?:, \d.*| \(\d.*\))?/,
  /(?:sync|restore): (?:verify )?[\d,/]+ files, \d.*\/s(?:, .* left)?/,
  /staging \/.*: \d.* of \d.* files(?:, fetched by another job)?/,
  /trash \w+: [\d,]+ (?:of [\d,]+ entr(?:y|ies)|entr(?:y|ies) read)/,
  /tenant \S+: .* records, .* chunks \(.*\) moved/,
  /migrating \S+: (?:\d.* re-encrypted, .* names?|waiting for the storage node's backup to end)/,
  /fsck: .* records?, [\d,]+ files and directories(?:, .* read)?/,
  /compact: compacted \d.*/,
];
const PROGRESS_LINES = new RegExp(`^kiseki: (?:${PROGRESS.map(({ source }) => source).join("|")})$\\n?`, "gm");

export function withoutProgress(output: string): string {
  return output.replace(PROGRESS_LINES, "");
}

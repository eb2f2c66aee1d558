/** Warnings of a background process that is starting. The command that started it prints them on the user's terminal (background-process.ts). */

const warnings: string[] = [];

export function warnAtStartup(message: string): void {
  warnings.push(message);
}

export function takeStartupWarnings(): string[] {
  return warnings.splice(0);
}

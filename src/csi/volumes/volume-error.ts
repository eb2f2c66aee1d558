import { CommandError, ExitStatus } from "#common/process/failure.ts";

/** A handle, attribute or mount option that a user got wrong. The message is one line, and names the remedy. */
export class InvalidVolume extends CommandError {
  constructor(message: string) {
    super(ExitStatus.usage, message);
  }
}

/** This length is enough to recognize a value. An event's message has at most 1 KiB. */
const QUOTED_MAX_CHARACTERS = 100;

/** A user's text for a message. */
export function quoted(text: string): string {
  return JSON.stringify(text.length > QUOTED_MAX_CHARACTERS ? `${text.slice(0, QUOTED_MAX_CHARACTERS)}...` : text);
}

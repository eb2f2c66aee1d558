/** Logs a line about transfers. It is a warning, unless it has the level "info". */
export type TransferLog = (message: string, level?: "info") => void;

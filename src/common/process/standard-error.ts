/** As a log file, this path is not opened by name, which fails for a socket such as journald's. */
export const STANDARD_ERROR = "/dev/stderr";

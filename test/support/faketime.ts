// @needs faketime

/**
 * The value of LD_PRELOAD that gives a process another clock. The loader expands $LIB.
 * The `faketime` command is no alternative: it fails if an earlier process with its pid has left the library's semaphore behind.
 */
export const FAKETIME_LIBRARY = "/usr/$LIB/faketime/libfaketime.so.1";

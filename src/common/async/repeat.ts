/** Calls `step` after each pause until `stop`. `onFailure` gets the first error of each series of failures, and null when the series ends. */
export function repeat(pauseMs: number, stop: AbortSignal, step: () => Promise<void>, onFailure: (error: unknown) => void): void {
  let isFailing = false;
  const round = async (): Promise<void> => {
    if (stop.aborted) return;
    try {
      await step();
      if (isFailing) onFailure(null);
      isFailing = false;
    } catch (error) {
      if (!isFailing && !stop.aborted) onFailure(error);
      isFailing = true;
    }
    setTimeout(round, pauseMs).unref();
  };
  setTimeout(round, pauseMs).unref();
}

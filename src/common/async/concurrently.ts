/** Runs `work` on each item, at most `limit` at a time. The first failure rejects at once, and no further item starts. */
export async function forEachConcurrently<T>(items: Iterable<T>, limit: number, work: (item: T) => Promise<unknown>): Promise<void> {
  const waiting = items[Symbol.iterator]();
  let isOver = false;
  const takeItems = async (): Promise<void> => {
    try {
      while (!isOver) {
        const next = waiting.next();
        if (next.done === true) return;
        await work(next.value);
      }
    } finally {
      isOver = true;
    }
  };
  const running: Promise<void>[] = [];
  while (running.length < limit && !isOver) running.push(takeItems());
  await Promise.all(running);
}

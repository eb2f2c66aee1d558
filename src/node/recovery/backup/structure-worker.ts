/** The Worker of structure-check.ts. It gets a database's path, and responds with its first problem, or with null. */
import { structureProblem } from "./structure-check.ts";

declare const self: Worker;

self.onmessage = ({ data }: MessageEvent<string>): void => self.postMessage(structureProblem(data));

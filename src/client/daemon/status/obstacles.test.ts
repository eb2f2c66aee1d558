import { expect, test } from "bun:test";
import { obstacleOf } from "./obstacles.ts";

test.each([
  ["space", { inodeWaits: ["space"], isTransferring: true }],
  ["space", { operation: "fallocate", lateRequests: ["credit"] }],
  ["store", { inodeWaits: ["buffer"], isTransferring: true }],
  ["node", { inodeWaits: ["buffer"], lateRequests: ["commit"] }],
  ["node", { operation: "fsync", inodeWaits: ["lock"], lateRequests: ["sync"], isTransferring: true }],
  ["node", { operation: "flock", inodeWaits: ["lock"], isNodeSilent: true }],
  ["lock", { operation: "flock", hasLocalHolder: true, isNodeSilent: true }],
  ["recall", { operation: "rename", lateRequests: ["commit"], hasLateRecall: true }],
  ["mount", { hasLateRecall: true }],
])("[WAIT-1] the obstacle is %s with %j", (expected, { inodeWaits, lateRequests, ...rest }) => {
  expect(obstacleOf({ operation: "write", inodeWaits: new Set(inodeWaits), lateRequests: new Set(lateRequests), ...rest })).toBe(expected);
});

import { expect, test } from "bun:test";
import { defaultServerCount, serverPortsOf } from "./chunk-servers.ts";

const GIB = 2 ** 30;
const eightCpus = () => ({ cpus: 8, memoryBytes: 64 * GIB });
const at = (node: number, more = {}) => ({ node, own: [node], hasTcpDirect: false, ...more });

test("the default number of chunk servers follows the CPUs and the memory", () => {
  const counts = [1, 2, 4, 5, 8, 31, 64, 256].map((cpus) => defaultServerCount({ cpus, memoryBytes: 512 * GIB }));
  expect(counts).toEqual([0, 0, 0, 2, 4, 15, 16, 16]);
  expect([1, 3, 4, 9].map((gib) => defaultServerCount({ cpus: 64, memoryBytes: gib * GIB }))).toEqual([0, 0, 2, 4]);
});

test("the ports follow from the node's, and nodes on adjacent ports share none", () => {
  expect(serverPortsOf({}, at(9100), eightCpus)).toEqual({ ports: [14000, 14001, 14002, 14003], tcpDirectPorts: [], isRequired: false });
  const used = [9099, 9100, 9101].flatMap((node) => {
    const { ports, tcpDirectPorts } = serverPortsOf({ chunkServers: "20" }, at(node, { hasTcpDirect: true }), eightCpus);
    return [...ports, ...tcpDirectPorts];
  });
  expect(new Set(used).size).toBe(120);
  expect(serverPortsOf({ chunkServers: "2" }, at(0), eightCpus).ports).toEqual([0, 0]);
  expect(serverPortsOf({ chunkServers: "2", chunkServerPort: "9200" }, at(0, { hasTcpDirect: true }), eightCpus)).toEqual({
    ports: [9200, 9201],
    tcpDirectPorts: [9202, 9203],
    isRequired: true,
  });
});

test("a server never takes a port of the node itself", () => {
  const withDashboard = at(9100, { own: [9100, 14001] });
  expect(serverPortsOf({}, withDashboard, eightCpus).ports).toEqual([14000, 0, 14002, 14003]);
  expect(() => serverPortsOf({ chunkServers: "2" }, withDashboard, eightCpus)).toThrow("the node itself has 14001");
});

test("bad values are refused", () => {
  for (const chunkServers of ["", "-1", "1.5", "two", "257", "1e2"])
    expect(() => serverPortsOf({ chunkServers }, at(9100), eightCpus)).toThrow("expected a number from 0 to 256");
  for (const chunkServerPort of ["", "0", "65536", "a:1"])
    expect(() => serverPortsOf({ chunkServerPort }, at(9100), eightCpus)).toThrow("expected a port");
  expect(() => serverPortsOf({ chunkServerPort: "65534" }, at(9100), eightCpus)).toThrow("65534 to 65537; give a lower");
});

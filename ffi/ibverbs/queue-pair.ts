/**
 * One reliable connected (RC) queue pair and its states: INIT on creation, RTR once it knows its peer, RTS when it may send, and ERR. See
 * ibv_create_qp(3) and ibv_modify_qp(3).
 */
import { type Pointer, read } from "bun:ffi";
import type { Ibverbs } from "./ibverbs.ts";
import * as layout from "./layout.ts";
import { PSN_MASK, type QueuePairName } from "./queue-pair-name.ts";

/** 4.096 us x 2^14 = 67 ms for an acknowledgement, with 7 retries: a lost packet costs little, and a dead peer is detected within 4 s. */
const ACK_TIMEOUT = 14;
const RETRIES = 7;
const RNR_TIMER = 12;
/** The hop limit of packets, which matters for routed RoCE v2. */
const HOP_LIMIT = 64;

/** The settings that all queue pairs of a port share. */
export interface QueuePairPort {
  /** The port's number on its device, counted from 1. */
  readonly port: number;
  readonly gidIndex: number;
  readonly pkeyIndex: number;
  readonly serviceLevel: number;
  readonly trafficClass: number;
  readonly attributes: Omit<QueuePairName, "number" | "psn">;
  /** The concurrent RDMA reads that the device can initiate. */
  readonly initiatedReads: number;
}

export interface QueuePairOptions {
  readonly pd: Pointer;
  readonly cq: Pointer;
  /** Limit on outstanding work requests. */
  readonly requests: number;
  /** The peer's rights, as IBV_ACCESS_*. 0: none, whatever keys it knows. */
  readonly access: number;
}

export class QueuePair {
  readonly handle: Pointer;
  readonly name: QueuePairName;
  readonly #lib: Ibverbs;
  readonly #port: QueuePairPort;

  /** @throws VerbsError */
  constructor(lib: Ibverbs, port: QueuePairPort, { pd, cq, requests, access }: QueuePairOptions) {
    this.#lib = lib;
    this.#port = port;
    const attr = new Uint8Array(layout.ibv_qp_init_attr.SIZE);
    const view = new DataView(attr.buffer);
    view.setBigUint64(layout.ibv_qp_init_attr.send_cq, BigInt(cq), true);
    view.setBigUint64(layout.ibv_qp_init_attr.recv_cq, BigInt(cq), true);
    view.setInt32(layout.ibv_qp_init_attr.qp_type, layout.IBV_QPT_RC, true);
    const { cap } = layout.ibv_qp_init_attr;
    view.setUint32(cap + layout.ibv_qp_cap.max_send_wr, requests, true);
    view.setUint32(cap + layout.ibv_qp_cap.max_recv_wr, 1, true);
    view.setUint32(cap + layout.ibv_qp_cap.max_send_sge, 1, true);
    view.setUint32(cap + layout.ibv_qp_cap.max_recv_sge, 1, true);
    this.handle = lib.create("ibv_create_qp", pd, attr);
    const psn = (crypto.getRandomValues(new Uint32Array(1))[0] as number) & PSN_MASK;
    this.name = { ...port.attributes, number: read.u32(this.handle, layout.ibv_qp.qp_num), psn };
    try {
      this.#initialize(access);
    } catch (error) {
      this.close();
      throw error;
    }
  }

  #initialize(access: number): void {
    const { IBV_QP_STATE, IBV_QP_PKEY_INDEX, IBV_QP_PORT, IBV_QP_ACCESS_FLAGS } = layout;
    this.#modify(layout.IBV_QPS_INIT, IBV_QP_PKEY_INDEX | IBV_QP_PORT | IBV_QP_ACCESS_FLAGS | IBV_QP_STATE, (view) => {
      view.setUint8(layout.ibv_qp_attr.port_num, this.#port.port);
      view.setUint16(layout.ibv_qp_attr.pkey_index, this.#port.pkeyIndex, true);
      view.setUint32(layout.ibv_qp_attr.qp_access_flags, access, true);
    });
  }

  /**
   * Makes the queue pair ready to receive from the peer (RTR): all that a target needs.
   * @throws VerbsError; Error when the peer can't be reached from here
   */
  readyToReceive(peer: QueuePairName): void {
    const { port, gidIndex, serviceLevel, trafficClass, attributes } = this.#port;
    if (peer.isEthernet !== attributes.isEthernet) throw new Error("the peer is on another kind of network (InfiniBand, RoCE)");
    const mask =
      layout.IBV_QP_STATE |
      layout.IBV_QP_AV |
      layout.IBV_QP_PATH_MTU |
      layout.IBV_QP_DEST_QPN |
      layout.IBV_QP_RQ_PSN |
      layout.IBV_QP_MAX_DEST_RD_ATOMIC |
      layout.IBV_QP_MIN_RNR_TIMER;
    this.#modify(layout.IBV_QPS_RTR, mask, (view, bytes) => {
      const { ibv_qp_attr: attr, ibv_ah_attr: ah, ibv_global_route: route } = layout;
      view.setInt32(attr.path_mtu, Math.min(peer.mtu, attributes.mtu), true);
      view.setUint32(attr.dest_qp_num, peer.number, true);
      view.setUint32(attr.rq_psn, peer.psn, true);
      view.setUint8(attr.max_dest_rd_atomic, attributes.reads);
      view.setUint8(attr.min_rnr_timer, RNR_TIMER);
      view.setUint8(attr.ah_attr + ah.port_num, port);
      view.setUint16(attr.ah_attr + ah.dlid, peer.lid, true);
      view.setUint8(attr.ah_attr + ah.sl, serviceLevel);
      // InfiniBand routes by LID within a subnet, unless virtual functions share one. RoCE always needs a global route header.
      if (!peer.isEthernet && !peer.needsGrh && !attributes.needsGrh) return;
      view.setUint8(attr.ah_attr + ah.is_global, 1);
      bytes.set(peer.gid, attr.ah_attr + ah.grh + route.dgid);
      view.setUint8(attr.ah_attr + ah.grh + route.sgid_index, gidIndex);
      view.setUint8(attr.ah_attr + ah.grh + route.hop_limit, HOP_LIMIT);
      view.setUint8(attr.ah_attr + ah.grh + route.traffic_class, trafficClass);
    });
  }

  /** Makes the queue pair ready to send (RTS). Call it after readyToReceive(). @throws VerbsError */
  readyToSend(peer: QueuePairName): void {
    const mask =
      layout.IBV_QP_STATE |
      layout.IBV_QP_TIMEOUT |
      layout.IBV_QP_RETRY_CNT |
      layout.IBV_QP_RNR_RETRY |
      layout.IBV_QP_SQ_PSN |
      layout.IBV_QP_MAX_QP_RD_ATOMIC;
    this.#modify(layout.IBV_QPS_RTS, mask, (view) => {
      view.setUint8(layout.ibv_qp_attr.timeout, ACK_TIMEOUT);
      view.setUint8(layout.ibv_qp_attr.retry_cnt, RETRIES);
      view.setUint8(layout.ibv_qp_attr.rnr_retry, RETRIES);
      view.setUint32(layout.ibv_qp_attr.sq_psn, this.name.psn, true);
      view.setUint8(layout.ibv_qp_attr.max_rd_atomic, Math.min(peer.reads, this.#port.initiatedReads));
    });
  }

  /** Moves to ERR, which flushes outstanding requests and stops all access to their memory. @throws VerbsError */
  breakOff(): void {
    this.#modify(layout.IBV_QPS_ERR, layout.IBV_QP_STATE, () => undefined);
  }

  #modify(state: number, mask: number, fill: (view: DataView, bytes: Uint8Array) => void): void {
    const bytes = new Uint8Array(layout.ibv_qp_attr.SIZE);
    const view = new DataView(bytes.buffer);
    view.setInt32(layout.ibv_qp_attr.qp_state, state, true);
    fill(view, bytes);
    this.#lib.check("ibv_modify_qp", this.handle, bytes, mask);
  }

  /** @throws VerbsError */
  close(): void {
    this.#lib.check("ibv_destroy_qp", this.handle);
  }
}

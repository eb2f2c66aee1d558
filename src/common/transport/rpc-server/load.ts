/** Accounts for the requests, the file content and the thread's time of a client or a namespace. */

/** The account to which a request is charged. */
export interface Payer {
  addTime(ms: number): void;
  addTraffic(requests: number, receivedBytes: number, sentBytes: number): void;
}

export class Load implements Payer {
  requests = 0;
  receivedBytes = 0;
  sentBytes = 0;
  threadMs = 0;

  addTime(ms: number): void {
    this.threadMs += ms;
  }

  addTraffic(requests: number, receivedBytes: number, sentBytes: number): void {
    this.requests += requests;
    this.receivedBytes += receivedBytes;
    this.sentBytes += sentBytes;
  }
}

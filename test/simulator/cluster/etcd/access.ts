/** The model's access control: the user root, and users that may read and write below one prefix. */
import { FAILED_PRECONDITION, GrpcError, INVALID_ARGUMENT, PERMISSION_DENIED, UNAUTHENTICATED } from "#node/cluster/etcd/grpc.ts";

export interface EtcdUser {
  readonly user: string;
  readonly password: string;
  /** null: the role root. */
  readonly prefix: string | null;
}

export class Access {
  /** Empty while access control is off. */
  users: readonly EtcdUser[] = [];
  readonly #tokens = new Map<string, EtcdUser>();
  #issued = 0;

  /** @throws GrpcError */
  authenticate(name: string, password: string): string {
    if (this.users.length === 0) throw new GrpcError(FAILED_PRECONDITION, "etcdserver: authentication is not enabled");
    const user = this.users.find((known) => known.user === name && known.password === password);
    if (user === undefined) throw new GrpcError(INVALID_ARGUMENT, "etcdserver: authentication failed, invalid user ID or password");
    const token = `token.${++this.#issued}`;
    this.#tokens.set(token, user);
    return token;
  }

  expireTokens(): void {
    this.#tokens.clear();
  }

  /** `keys` null: the request needs the role root. @throws GrpcError */
  require(token: string, keys: readonly string[] | null): void {
    if (this.users.length === 0) return;
    if (token === "") throw new GrpcError(INVALID_ARGUMENT, "etcdserver: user name is empty");
    const prefix = this.#tokens.get(token)?.prefix;
    if (prefix === undefined) throw new GrpcError(UNAUTHENTICATED, "etcdserver: invalid auth token");
    if (prefix !== null && !keys?.every((key) => key.startsWith(prefix)))
      throw new GrpcError(PERMISSION_DENIED, "etcdserver: permission denied");
  }
}

/**
 * glibc's structs, the same on x86_64 and aarch64: names as in the headers, offsets in bytes, SIZE the whole struct. layout.test.ts compares
 * them with the headers of both.
 */

export const iovec = { SIZE: 16, iov_base: 0, iov_len: 8 } as const;
export const sockaddr_un = { SIZE: 110, sun_family: 0, sun_path: 2 } as const;
export const msghdr = {
  SIZE: 56,
  msg_name: 0,
  msg_namelen: 8,
  msg_iov: 16,
  msg_iovlen: 24,
  msg_control: 32,
  msg_controllen: 40,
  msg_flags: 48,
} as const;
export const cmsghdr = { SIZE: 16, cmsg_len: 0, cmsg_level: 8, cmsg_type: 12 } as const;
export const iocb = {
  SIZE: 64,
  aio_data: 0,
  aio_rw_flags: 12,
  aio_fildes: 20,
  aio_buf: 24,
  aio_nbytes: 32,
  aio_offset: 40,
  aio_flags: 56,
  aio_resfd: 60,
} as const;
export const aiocb = { SIZE: 168, aio_fildes: 0, aio_buf: 16, aio_nbytes: 24, "aio_sigevent.sigev_notify": 44, aio_offset: 128 } as const;
export const io_event = { SIZE: 32, data: 0, res: 16 } as const;
export const flock = { SIZE: 32, l_type: 0, l_start: 8, l_len: 16 } as const;
export const timex = { SIZE: 208, status: 40 } as const;
export const sigaction = { SIZE: 152 } as const;
/** sigset_t has a bit for each signal, from 1 on. */
export const SIGSET_BYTES = 128;

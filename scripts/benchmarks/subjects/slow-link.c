/* A TCP relay that delays all bytes by less than a JavaScript timer can.
 *
 *   slow-link NAMESPACE MICROSECONDS PORT...
 *
 * It listens on 127.0.0.1 of a new network namespace, and connects to the same port in the caller's namespace.
 * Once it listens, NAMESPACE is a symbolic link to the new one. */
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <err.h>
#include <fcntl.h>
#include <net/if.h>
#include <netinet/tcp.h>
#include <poll.h>
#include <pthread.h>
#include <sched.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/ioctl.h>
#include <sys/prctl.h>
#include <time.h>
#include <unistd.h>

enum { PIECE_BYTES = 1 << 16, PIECES = 64, NS_PER_US = 1000, NS_PER_S = 1000000000 };

struct piece {
  int64_t due_ns;
  ssize_t length;
  char bytes[PIECE_BYTES];
};

/* One direction of a connection, which owns both descriptors. */
struct lane {
  int from, to;
  struct piece pieces[PIECES];
};

static int64_t delay_ns;

static int checked(int result, const char *call) {
  if (result < 0) err(1, "%s", call);
  return result;
}

static int64_t now_ns(void) {
  struct timespec now;
  clock_gettime(CLOCK_MONOTONIC, &now);
  return (int64_t)now.tv_sec * NS_PER_S + now.tv_nsec;
}

/* It goes on reading while earlier pieces wait, so that their delays overlap. The end of the input is a piece too. */
static void *carry(void *argument) {
  struct lane *lane = argument;
  uint64_t received = 0, sent = 0;
  for (int is_open = 1;;) {
    struct piece *oldest = &lane->pieces[sent % PIECES], *newest = &lane->pieces[received % PIECES];
    int64_t wait_ns = sent < received ? oldest->due_ns - now_ns() : NS_PER_S;
    if (wait_ns <= 0) {
      if (oldest->length <= 0 || send(lane->to, oldest->bytes, oldest->length, MSG_NOSIGNAL) != oldest->length) break;
      sent++;
      continue;
    }
    struct pollfd input = {is_open && received - sent < PIECES ? lane->from : -1, POLLIN, 0};
    struct timespec timeout = {wait_ns / NS_PER_S, wait_ns % NS_PER_S};
    if (ppoll(&input, 1, &timeout, NULL) <= 0) continue;
    newest->length = read(lane->from, newest->bytes, PIECE_BYTES);
    newest->due_ns = now_ns() + delay_ns;
    is_open = newest->length > 0;
    received++;
  }
  shutdown(lane->to, SHUT_WR);
  close(lane->from);
  close(lane->to);
  free(lane);
  return NULL;
}

static void start_lane(int from, int to) {
  struct lane *lane = malloc(sizeof *lane);
  if (lane == NULL) err(1, "malloc");
  lane->from = checked(dup(from), "dup");
  lane->to = checked(dup(to), "dup");
  checked(setsockopt(to, IPPROTO_TCP, TCP_NODELAY, &(int){1}, sizeof(int)), "setsockopt");
  pthread_t thread;
  if (pthread_create(&thread, NULL, carry, lane) != 0) errx(1, "cannot start a thread");
  pthread_detach(thread);
}

static struct sockaddr_in address_of(const char *port) {
  return (struct sockaddr_in){AF_INET, htons(atoi(port)), {htonl(INADDR_LOOPBACK)}, {0}};
}

static int tcp_socket(void) { return checked(socket(AF_INET, SOCK_STREAM, 0), "socket"); }

static void relay(int near, const char *port) {
  struct sockaddr_in address = address_of(port);
  int far = tcp_socket();
  if (connect(far, &address, sizeof address) == 0) {
    start_lane(near, far);
    start_lane(far, near);
  }
  close(near);
  close(far);
}

int main(int argc, char **argv) {
  if (argc < 4) errx(2, "usage: slow-link NAMESPACE MICROSECONDS PORT...");
  delay_ns = atoll(argv[2]) * NS_PER_US;
  char **ports = argv + 3;
  int count = argc - 3;
  /* By default, a timer may fire 50 microseconds late. */
  checked(prctl(PR_SET_TIMERSLACK, 1), "prctl");

  int outside = checked(open("/proc/self/ns/net", O_RDONLY), "open");
  checked(unshare(CLONE_NEWNET), "unshare");
  int inside = checked(open("/proc/self/ns/net", O_RDONLY), "open");
  checked(ioctl(tcp_socket(), SIOCSIFFLAGS, &(struct ifreq){.ifr_name = "lo", .ifr_flags = IFF_UP}), "ioctl");
  struct pollfd listeners[count];
  for (int i = 0; i < count; i++) {
    struct sockaddr_in address = address_of(ports[i]);
    listeners[i] = (struct pollfd){tcp_socket(), POLLIN, 0};
    checked(bind(listeners[i].fd, &address, sizeof address), "bind");
    checked(listen(listeners[i].fd, SOMAXCONN), "listen");
  }
  /* A socket stays in the namespace in which it was created. */
  checked(setns(outside, CLONE_NEWNET), "setns");
  char *target;
  checked(asprintf(&target, "/proc/%d/fd/%d", getpid(), inside), "asprintf");
  checked(symlink(target, argv[1]), "symlink");

  for (;;) {
    checked(poll(listeners, count, -1), "poll");
    for (int i = 0; i < count; i++)
      if (listeners[i].revents & POLLIN) relay(checked(accept(listeners[i].fd, NULL, NULL), "accept"), ports[i]);
  }
}

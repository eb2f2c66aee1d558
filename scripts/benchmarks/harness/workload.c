/* The applications of the benchmarks. Each prints its seconds, and fails if it reads a wrong byte.
 *
 *   workload create|read|epoch|stat|list|rename|unlink DIRECTORY SEED BYTES FILES FILES_PER_DIRECTORY PROCESSES [PART PARTS]
 *   workload write|stream|direct|mmap FILE SEED BYTES
 *   workload random-read|random-write|append|synced-append FILE SEED BYTES CALLS
 *   workload shared-file-write|shared-file-read FILE SEED BYTES RECORDS RANK RANKS
 *   workload shared-create|shared-stat|shared-read|shared-unlink DIRECTORY SEED BYTES FILES RANK RANKS
 *   workload touch - 0 BYTES
 *   workload uncache DIRECTORY 0 0
 *
 * Content follows from the seed, the file's number and the offset. No two pages are equal and none is compressible,
 * so deduplication gains nothing. */
#define _GNU_SOURCE
#include <dirent.h>
#include <err.h>
#include <fcntl.h>
#include <ftw.h>
#include <limits.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>

enum { PAGE = 4096, WORD = 8, PAGE_WORDS = PAGE / WORD, BUFFER = 1 << 20, NOISE_PAGES = 64, OPEN_DIRECTORIES = 16 };

static uint64_t noise[NOISE_PAGES][PAGE_WORDS];
static _Alignas(PAGE) uint64_t buffer[BUFFER / WORD];
static const char *operation, *target;
static long seed, bytes, count, files_per_directory, processes, rank, ranks, part, parts = 1;

static int is(const char *name) { return strcmp(operation, name) == 0; }
static long smaller(long a, long b) { return a < b ? a : b; }

static double now(void) {
  struct timespec time;
  clock_gettime(CLOCK_MONOTONIC, &time);
  return time.tv_sec + time.tv_nsec / 1e9;
}

/* The finalizer of SplitMix64. */
static uint64_t mix(uint64_t value) {
  value = (value ^ value >> 30) * 0xbf58476d1ce4e5b9;
  value = (value ^ value >> 27) * 0x94d049bb133111eb;
  return value ^ value >> 31;
}

/* A page is a page of noise, XORed with a key of its own. That costs about as much as a copy. */
static uint64_t page_key(long file, long offset) { return mix(mix(mix(seed + 1) + file) + offset / PAGE); }

/* `offset` is a multiple of PAGE, and `length` of WORD. */
static void fill(uint64_t *words, long file, long offset, long length) {
  for (long at = 0; at < length; at += PAGE, words += PAGE_WORDS) {
    uint64_t key = page_key(file, offset + at);
    for (long i = 0, end = smaller(PAGE, length - at) / WORD; i < end; i++) words[i] = noise[key % NOISE_PAGES][i] ^ key;
  }
}

static void verify(const uint64_t *words, long file, long offset, long length) {
  for (long at = 0; at < length; at += PAGE, words += PAGE_WORDS) {
    uint64_t key = page_key(file, offset + at), wrong = 0;
    for (long i = 0, end = smaller(PAGE, length - at) / WORD; i < end; i++) wrong |= words[i] ^ noise[key % NOISE_PAGES][i] ^ key;
    if (wrong) errx(1, "%s, file %ld: wrong data at byte %ld", target, file, offset + at);
  }
}

static int open_or_fail(const char *path, int flags) {
  int fd = open(path, flags, 0644);
  if (fd < 0) err(1, "%s", path);
  return fd;
}

static void finish(int fd, int syncs) {
  if ((syncs && fsync(fd) != 0) || close(fd) != 0) err(1, "%s: fsync or close", target);
}

static long *order_of(long length, int shuffles) {
  long *order = calloc(length, sizeof *order);
  if (order == NULL) err(1, "calloc");
  for (long i = 0; i < length; i++) {
    long other = shuffles ? random() % (i + 1) : i;
    order[i] = order[other];
    order[other] = i;
  }
  return order;
}

static void write_file(const char *path, long file, int syncs) {
  int fd = open_or_fail(path, O_WRONLY | O_CREAT | O_EXCL);
  for (long offset = 0; offset < bytes; offset += BUFFER) {
    long length = smaller(BUFFER, bytes - offset);
    fill(buffer, file, offset, length);
    if (write(fd, buffer, length) != length) err(1, "%s: write", path);
  }
  finish(fd, syncs);
}

/* The calls of Python's open(path).read(), which data loaders use: open, fstat, read to the end, close. */
static void read_file(const char *path, long file, int flags) {
  struct stat status;
  int fd = open_or_fail(path, O_RDONLY | flags);
  if (fstat(fd, &status) != 0) err(1, "%s: fstat", path);
  long offset = 0;
  for (long length; (length = read(fd, buffer, BUFFER)) != 0; offset += length) {
    if (length < 0) err(1, "%s: read", path);
    verify(buffer, file, offset, length);
  }
  if (offset != bytes || status.st_size != bytes) errx(1, "%s: read %ld of %ld bytes", path, offset, bytes);
  finish(fd, 0);
}

static void map_file(void) {
  const uint64_t *words = mmap(NULL, bytes, PROT_READ, MAP_PRIVATE, open_or_fail(target, O_RDONLY), 0);
  if (words == MAP_FAILED) err(1, "%s: mmap", target);
  verify(words, 0, 0, bytes);
}

/* No page is visited twice. */
static void random_pages(int writes) {
  long *order = order_of(bytes / PAGE, 1);
  int fd = open_or_fail(target, writes ? O_WRONLY : O_RDONLY);
  for (long i = 0; i < count; i++) {
    long offset = order[i] * PAGE;
    if (writes) fill(buffer, 0, offset, PAGE);
    if ((writes ? pwrite(fd, buffer, PAGE, offset) : pread(fd, buffer, PAGE, offset)) != PAGE) err(1, "%s: byte %ld", target, offset);
    if (!writes) verify(buffer, 0, offset, PAGE);
  }
  finish(fd, writes);
}

/* Gives the content of `write`, in calls whose size divides a page. */
static void append(int syncs) {
  int fd = open_or_fail(target, O_WRONLY | O_CREAT | O_EXCL | O_APPEND);
  for (long offset = 0, length = bytes / count; offset < bytes; offset += length) {
    if (offset % PAGE == 0) fill(buffer, 0, offset, PAGE);
    if (write(fd, buffer + offset % PAGE / WORD, length) != length || (syncs && fdatasync(fd) != 0)) err(1, "%s: append", target);
  }
  finish(fd, 0);
}

static void stat_file(int directory, const char *path) {
  struct stat status;
  if (fstatat(directory, path, &status, AT_SYMLINK_NOFOLLOW) != 0) err(1, "%s", path);
  if (status.st_size != bytes) errx(1, "%s: has %ld bytes", path, (long)status.st_size);
}

/* As ls -l does. */
static void list_directory(const char *path, long expected) {
  DIR *directory = opendir(path);
  if (directory == NULL) err(1, "%s", path);
  for (struct dirent *entry; (entry = readdir(directory)) != NULL;) {
    if (entry->d_name[0] == '.') continue;
    stat_file(dirfd(directory), entry->d_name);
    expected--;
  }
  if (expected != 0) errx(1, "%s: %ld entries are missing", path, expected);
  closedir(directory);
}

static void visit_file(long file) {
  char directory[PATH_MAX / 2], path[PATH_MAX], renamed[PATH_MAX];
  int is_first = file % files_per_directory == 0;
  snprintf(directory, sizeof directory, "%s/d%ld", target, file / files_per_directory);
  snprintf(path, sizeof path, "%s/f%ld", directory, file);
  if (is("read") || is("epoch")) read_file(path, file, 0);
  else if (is("stat")) stat_file(AT_FDCWD, path);
  else if (is("list")) {
    if (is_first) list_directory(directory, smaller(files_per_directory, count - file));
  } else if (is("create")) {
    if (is_first && mkdir(directory, 0755) != 0) err(1, "%s", directory);
    write_file(path, file, 0);
  } else {
    snprintf(renamed, sizeof renamed, "%s/renamed%ld", directory, file);
    if ((is("rename") ? rename(path, renamed) : unlink(renamed)) != 0) err(1, "%s: %s", path, operation);
  }
}

/* The processes share the files of an epoch, and otherwise the directories. All parts of an epoch follow one order. */
static void visit_dataset(void) {
  if (parts > 1) srandom(seed);
  long *order = order_of(count, is("epoch")), run = is("epoch") ? 1 : files_per_directory;
  if (is("create") && mkdir(target, 0755) != 0) err(1, "%s", target);
  for (long process = 0; process < processes; process++) {
    pid_t pid = fork();
    if (pid < 0) err(1, "fork");
    if (pid > 0) continue;
    for (long i = count * part / parts; i < count * (part + 1) / parts; i++)
      if (i / run % processes == process) visit_file(order[i]);
    exit(0);
  }
  int failed = 0;
  for (int status; wait(&status) > 0;) failed |= status;
  if (failed) exit(1);
}

/* A record has any length up to half of the buffer, and its own content. */
static void transfer_record(int fd, long record, long offset, int writes) {
  uint64_t *found = buffer + BUFFER / WORD / 2;
  fill(buffer, record, 0, (bytes + WORD - 1) / WORD * WORD);
  if ((writes ? pwrite(fd, buffer, bytes, offset) : pread(fd, found, bytes, offset)) != bytes) err(1, "%s: record %ld", target, record);
  if (!writes && memcmp(found, buffer, bytes) != 0) errx(1, "%s: wrong data in record %ld", target, record);
}

/* The records of all ranks interleave. */
static void share_file(int writes) {
  int fd = open_or_fail(target, writes ? O_RDWR | O_CREAT : O_RDONLY);
  for (long record = rank; record < count * ranks; record += ranks) transfer_record(fd, record, record * bytes, writes);
  finish(fd, writes);
}

static void share_directory(void) {
  int creates = is("shared-create"), unlinks = is("shared-unlink");
  for (long file = rank; file < count * ranks; file += ranks) {
    char path[PATH_MAX];
    snprintf(path, sizeof path, "%s/f%ld", target, file);
    if (is("shared-stat")) stat_file(AT_FDCWD, path);
    else if (unlinks) {
      if (unlink(path) != 0) err(1, "%s: unlink", path);
    } else {
      int fd = open_or_fail(path, creates ? O_WRONLY | O_CREAT : O_RDONLY);
      transfer_record(fd, file, 0, creates);
      finish(fd, 0);
    }
  }
  if (creates || unlinks) finish(open_or_fail(target, O_RDONLY), 1);
}

static void touch_memory(void) {
  volatile char *memory = mmap(NULL, bytes, PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
  if (memory == MAP_FAILED) err(1, "mmap");
  for (long at = 0; at < bytes; at += PAGE) memory[at] = 1;
}

/* A running mount may delete a file at any time. Only clean pages can be dropped, so the file is synced first. */
static int uncache_file(const char *path, const struct stat *status, int kind, struct FTW *place) {
  int fd = kind == FTW_F && S_ISREG(status->st_mode) ? open(path, O_RDONLY) : -1;
  if (fd < 0) return 0;
  if (fdatasync(fd) != 0 || posix_fadvise(fd, 0, 0, POSIX_FADV_DONTNEED) != 0) errx(1, "%s: cannot drop its pages", path);
  return close(fd);
}

static void uncache_tree(void) {
  if (nftw(target, uncache_file, OPEN_DIRECTORIES, FTW_PHYS) != 0) err(1, "%s", target);
}

int main(int argc, char **argv) {
  if (argc < 5 || argc > 10) errx(2, "usage: see the top of workload.c");
  operation = argv[1];
  target = argv[2];
  int is_shared = strstr(operation, "shared-") == operation;
  long *numbers[] = {&seed, &bytes, &count, is_shared ? &rank : &files_per_directory, is_shared ? &ranks : &processes, &part, &parts};
  for (int i = 3; i < argc; i++) *numbers[i - 3] = atol(argv[i]);
  for (long i = 0; i < NOISE_PAGES * PAGE_WORDS; i++) noise[i / PAGE_WORDS][i % PAGE_WORDS] = mix(i + 1);
  memset(buffer, 0, BUFFER);
  srandom(getpid());

  double start = now();
  if (processes > 0) visit_dataset();
  else if (is("shared-file-write") || is("shared-file-read")) share_file(is("shared-file-write"));
  else if (is_shared) share_directory();
  else if (is("write")) write_file(target, 0, 1);
  else if (is("stream") || is("direct")) read_file(target, 0, is("direct") ? O_DIRECT : 0);
  else if (is("mmap")) map_file();
  else if (is("random-read") || is("random-write")) random_pages(is("random-write"));
  else if (is("append") || is("synced-append")) append(is("synced-append"));
  else if (is("touch")) touch_memory();
  else if (is("uncache")) uncache_tree();
  else errx(2, "%s: no such operation", operation);
  printf("%.6f\n", now() - start);
  return 0;
}

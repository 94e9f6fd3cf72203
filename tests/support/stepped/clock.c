/* Preloaded into a server, whose clocks then show the nanoseconds in the file $STEPPED_CLOCK. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/time.h>
#include <time.h>

static long long now_ns(void) {
  static volatile long long *shared;
  if (!shared) shared = mmap(0, sizeof *shared, PROT_READ, MAP_SHARED, open(getenv("STEPPED_CLOCK"), O_RDONLY), 0);
  return *shared;
}

int clock_gettime(clockid_t id, struct timespec *result) {
  static long long last;
  long long ns = now_ns();
  /* Valkey divides by a measured duration at its start, and this clock must never go back. */
  if (id != CLOCK_REALTIME) ns = last = ns > last ? ns : last + 1000;
  result->tv_sec = ns / 1000000000;
  result->tv_nsec = ns % 1000000000;
  return 0;
}

int gettimeofday(struct timeval *result, void *zone) {
  long long ns = now_ns();
  result->tv_sec = ns / 1000000000;
  result->tv_usec = ns % 1000000000 / 1000;
  return 0;
}

time_t time(time_t *result) {
  time_t seconds = now_ns() / 1000000000;
  if (result) *result = seconds;
  return seconds;
}

/* Valkey reads the processor's own counter instead, if /proc/cpuinfo lists one. */
FILE *fopen64(const char *path, const char *mode) {
  FILE *(*real)(const char *, const char *) = dlsym(RTLD_NEXT, "fopen64");
  return real(strcmp(path, "/proc/cpuinfo") ? path : "/dev/null", mode);
}

FILE *fopen(const char *path, const char *mode) { return fopen64(path, mode); }

/* A library for LD_PRELOAD that adds a number of seconds to the wall clock. CLOCK_FILE names a file whose first eight
   bytes hold that number, so that a test can let hours pass for all programs at once. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <time.h>
#include <unistd.h>

static volatile int64_t *offset;
static int (*real)(clockid_t, struct timespec *);

__attribute__((constructor)) static void prepare(void) {
    int file = open(getenv("CLOCK_FILE"), O_RDONLY | O_CLOEXEC);
    offset = mmap(0, sizeof *offset, PROT_READ, MAP_SHARED, file, 0);
    if (offset == MAP_FAILED) abort();
    close(file);
    real = dlsym(RTLD_NEXT, "clock_gettime");
}

int clock_gettime(clockid_t id, struct timespec *time) {
    if (!real) prepare();
    int result = real(id, time);
    if (!result && id == CLOCK_REALTIME) time->tv_sec += *offset;
    return result;
}

/* Makes a process panic: if the file named by FAILING_CLOCK exists, the next reading of the monotonic clock removes it and
   fails. Loaded with LD_PRELOAD. */
#define _GNU_SOURCE
#include <errno.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

int clock_gettime(clockid_t clock, struct timespec *time) {
    const char *name = getenv("FAILING_CLOCK");
    int before = errno;
    if (clock == CLOCK_MONOTONIC && name && !unlink(name)) {
        errno = EINVAL;
        return -1;
    }
    errno = before;
    return syscall(SYS_clock_gettime, clock, time);
}

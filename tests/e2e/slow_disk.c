/* Makes a disk slow: each write to a regular file, and each sync, takes as many milliseconds as the file named by
   SLOW_DISK says. Without that file, the disk is as fast as ever, also for writes that wait.
   If a word follows the number, only syncs are slow. Loaded with LD_PRELOAD. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/types.h>
#include <unistd.h>

static void wait_for_disk(int file, const char *call) {
    struct stat about;
    const char *name = getenv("SLOW_DISK");
    if (!name || fstat(file, &about) || !S_ISREG(about.st_mode)) return;
    FILE *setting = fopen(name, "re");
    int milliseconds = 0;
    if (!setting) return;
    char word;
    if (fscanf(setting, "%d %c", &milliseconds, &word) == 2 && !strstr(call, "sync")) milliseconds = 0;
    fclose(setting);
    for (; milliseconds > 0 && !access(name, F_OK); milliseconds -= 100) usleep((milliseconds < 100 ? milliseconds : 100) * 1000);
}

#define SLOW(result, name, parameters, ...)                        \
    result name parameters {                                       \
        static result(*next) parameters;                           \
        if (!next) next = (result(*) parameters)dlsym(RTLD_NEXT, #name); \
        wait_for_disk(file, #name);                                \
        return next(__VA_ARGS__);                                  \
    }

SLOW(ssize_t, write, (int file, const void *bytes, size_t size), file, bytes, size)
SLOW(ssize_t, pwrite64, (int file, const void *bytes, size_t size, off64_t at), file, bytes, size, at)
SLOW(int, fsync, (int file), file)
SLOW(int, fdatasync, (int file), file)

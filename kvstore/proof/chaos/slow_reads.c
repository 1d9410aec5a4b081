// A library for LD_PRELOAD that makes each read of a RocksDB table file wait, as on a slow disk.
// The thread that reads is the one that waits, with whatever locks it holds. See slow_reads.py.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <stdatomic.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <time.h>
#include <unistd.h>

#define NS_PER_S 1000000000

// The contents of the file that SLOW_READS_FILE names.
static struct {
    _Atomic uint64_t delay_ns, count, waited_ns;
} *delay;

static ssize_t (*next_pread)(int, void *, size_t, off64_t);

__attribute__((constructor)) static void map_delay_file(void) {
    const char *path = getenv("SLOW_READS_FILE");
    int file = path ? open(path, O_RDWR | O_CLOEXEC) : -1;
    if (file < 0) return;
    void *mapped = mmap(NULL, sizeof *delay, PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
    if (mapped != MAP_FAILED) delay = mapped;
    close(file);
}

static uint64_t now_ns(void) {
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return (uint64_t)now.tv_sec * NS_PER_S + now.tv_nsec;
}

static int is_table_file(int file) {
    char link[32], path[4096];
    snprintf(link, sizeof link, "/proc/self/fd/%d", file);
    ssize_t length = readlink(link, path, sizeof path - 1);
    if (length < 0) return 0;
    path[length] = 0;
    const char *suffix = strrchr(path, '.');
    return suffix && (!strcmp(suffix, ".sst") || !strcmp(suffix, ".sst (deleted)"));
}

ssize_t pread64(int file, void *buffer, size_t size, off64_t offset) {
    uint64_t delay_ns = delay ? delay->delay_ns : 0;
    if (delay_ns && is_table_file(file)) {
        uint64_t began_ns = now_ns(), due_ns = began_ns + delay_ns;
        struct timespec due = {due_ns / NS_PER_S, due_ns % NS_PER_S};
        while (clock_nanosleep(CLOCK_MONOTONIC, TIMER_ABSTIME, &due, NULL) == EINTR) continue;
        delay->count++;
        delay->waited_ns += now_ns() - began_ns;
    }
    if (!next_pread) next_pread = dlsym(RTLD_NEXT, "pread64");
    return next_pread(file, buffer, size, offset);
}

ssize_t pread(int file, void *buffer, size_t size, off_t offset) {
    return pread64(file, buffer, size, offset);
}

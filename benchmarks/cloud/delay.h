// What the programs that inject delays have in common.
#define _GNU_SOURCE
#include <err.h>
#include <errno.h>
#include <fcntl.h>
#include <pthread.h>
#include <signal.h>
#include <stdatomic.h>
#include <stdint.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <time.h>
#include <unistd.h>

#define NS_PER_S 1000000000

// The contents of a DelayFile (kvstore/proof/chaos/slow_reads.py).
static struct {
    _Atomic uint64_t delay_ns, count, waited_ns;
} *delay;

static inline void map_delay_file(const char *path) {
    int file = open(path, O_RDWR | O_CLOEXEC);
    delay = mmap(NULL, sizeof *delay, PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
    if (delay == MAP_FAILED) err(1, "%s", path);
    close(file);
}

static inline uint64_t now_ns(void) {
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return (uint64_t)now.tv_sec * NS_PER_S + now.tv_nsec;
}

static inline struct timespec timespec_of(uint64_t ns) {
    return (struct timespec){ns / NS_PER_S, ns % NS_PER_S};
}

static inline void record_wait(uint64_t began_ns) {
    delay->count++;
    delay->waited_ns += now_ns() - began_ns;
}

static inline void wait_for_delay(void) {
    uint64_t delay_ns = delay->delay_ns, began_ns = now_ns();
    if (!delay_ns) return;
    struct timespec due = timespec_of(began_ns + delay_ns);
    while (clock_nanosleep(CLOCK_MONOTONIC, TIMER_ABSTIME, &due, NULL) == EINTR) continue;
    record_wait(began_ns);
}

static inline void start_threads(int count, void *(*work)(void *), void *argument) {
    for (pthread_t thread; count > 0; count--) {
        if ((errno = pthread_create(&thread, NULL, work, argument))) err(1, "pthread_create");
        pthread_detach(thread);
    }
}

// Replaces this process with `command`, and returns in a child that lives as long as the command.
static inline void exec_and_continue_in_child(char **command) {
    pid_t parent = getpid(), child = fork();
    if (child < 0) err(1, "fork");
    if (child > 0) {
        execvp(command[0], command);
        err(1, "%s", command[0]);
    }
    prctl(PR_SET_PDEATHSIG, SIGKILL);
    if (getppid() != parent) exit(0);
}

/* Preloaded into every process of the test, this library moves all clocks by the jumps in the file
 * $YEAR_CLOCK, which clock.py writes. libfaketime 0.9.10 cannot do it: with that library, a timed
 * wait of a Python thread never ends. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <pthread.h>
#include <semaphore.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <sys/time.h>
#include <time.h>
#include <unistd.h>

#define JUMPS_MAX 4096
#define NEXT(name)                       \
    static __typeof__(name) *next;       \
    if (!next) next = dlsym(RTLD_NEXT, #name)

struct jumps {
    int64_t ahead_s, count;
    struct { int64_t real_s, ahead_s; } past[JUMPS_MAX];
};

static const struct jumps no_jumps;
static const volatile struct jumps *jumps = &no_jumps;

__attribute__((constructor)) static void map_jumps(void) {
    const char *path = getenv("YEAR_CLOCK");
    int file = path ? open(path, O_RDONLY) : -1;
    if (file < 0) return;
    jumps = mmap(NULL, sizeof no_jumps, PROT_READ, MAP_SHARED, file, 0);
    close(file);
}

static int64_t ahead_s(clockid_t clock) {
    int counts_cpu = clock < 0 || clock == CLOCK_PROCESS_CPUTIME_ID || clock == CLOCK_THREAD_CPUTIME_ID;
    return counts_cpu ? 0 : jumps->ahead_s;
}

/* --- clocks */

int clock_gettime(clockid_t clock, struct timespec *now) {
    NEXT(clock_gettime);
    int failed = next(clock, now);
    if (!failed) now->tv_sec += ahead_s(clock);
    return failed;
}

int gettimeofday(struct timeval *now, void *zone) {
    NEXT(gettimeofday);
    int failed = next(now, zone);
    if (!failed) now->tv_sec += jumps->ahead_s;
    return failed;
}

time_t time(time_t *result) {
    struct timespec now;
    clock_gettime(CLOCK_REALTIME, &now);
    if (result) *result = now.tv_sec;
    return now.tv_sec;
}

/* --- the ages of files: a file gets the time that the clocks showed when it was written */

int stat64(const char *path, struct stat64 *found) {
    NEXT(stat64);
    int failed = next(path, found);
    if (failed) return failed;
    for (int64_t each = jumps->count - 1; each >= 0; each--) {
        if (jumps->past[each].real_s < found->st_mtime) {
            found->st_mtime += jumps->past[each].ahead_s;
            break;
        }
    }
    return 0;
}

/* --- waits until a time, which the kernel compares with its own clocks */

static struct timespec real(const struct timespec *end) {
    struct timespec result = *end;
    result.tv_sec = end->tv_sec > jumps->ahead_s ? end->tv_sec - jumps->ahead_s : 0;
    return result;
}

int clock_nanosleep(clockid_t clock, int flags, const struct timespec *end, struct timespec *left) {
    NEXT(clock_nanosleep);
    struct timespec until = flags & TIMER_ABSTIME ? real(end) : *end;
    return next(clock, flags, &until, left);
}

int sem_clockwait(sem_t *semaphore, clockid_t clock, const struct timespec *end) {
    NEXT(sem_clockwait);
    struct timespec until = real(end);
    return next(semaphore, clock, &until);
}

int sem_timedwait(sem_t *semaphore, const struct timespec *end) {
    NEXT(sem_timedwait);
    struct timespec until = real(end);
    return next(semaphore, &until);
}

int pthread_cond_clockwait(pthread_cond_t *condition, pthread_mutex_t *mutex, clockid_t clock,
                           const struct timespec *end) {
    NEXT(pthread_cond_clockwait);
    struct timespec until = real(end);
    return next(condition, mutex, clock, &until);
}

int pthread_cond_timedwait(pthread_cond_t *condition, pthread_mutex_t *mutex,
                           const struct timespec *end) {
    NEXT(pthread_cond_timedwait);
    struct timespec until = real(end);
    return next(condition, mutex, &until);
}

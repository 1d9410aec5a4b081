// usage: slow_pages DELAY_FILE CACHE_BYTES DATABASE COMMAND...
// Runs a command for which reads of the bbolt file DATABASE are slow if they miss the page cache.
// bbolt maps its file, so there is no call to intercept. Instead the file is covered by a FUSE mount
// of itself, which only the command sees. Needs root.
//
// While the delay is on, the page cache keeps the CACHE_BYTES of leaf pages that were last read from
// the file or written to it. All other pages, which form the tree's index, stay cached in addition.
#include "delay.h"

#include <linux/fuse.h>
#include <sched.h>
#include <stdio.h>
#include <sys/mount.h>
#include <sys/stat.h>
#include <sys/uio.h>

#define CONCURRENT_REQUESTS 32
#define PAGE_BYTES 4096
#define PAGES_MAX (1 << 22)
#define TRANSFER_BYTES (128 << 10)
#define EVICT_EVERY_US 5000
#define VALID_S 86400
#define BBOLT_LEAF 2

static int database, fuse;

// The cached leaf pages, oldest first.
static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;
static uint32_t cached[PAGES_MAX];
static char is_cached[PAGES_MAX];
static uint64_t added, evicted;

static void record_cached(const char *bytes, uint64_t offset, ssize_t size) {
    pthread_mutex_lock(&lock);
    for (ssize_t at = 0; at + PAGE_BYTES <= size; at += PAGE_BYTES) {
        struct { uint64_t id; uint16_t flags; } header;
        memcpy(&header, bytes + at, sizeof header);
        uint64_t page = (offset + at) / PAGE_BYTES;
        int is_index = header.id == page && header.flags != BBOLT_LEAF;
        if (is_index || page >= PAGES_MAX || is_cached[page]) continue;
        is_cached[page] = 1;
        cached[added++ % PAGES_MAX] = page;
    }
    pthread_mutex_unlock(&lock);
}

// Sends a reply, or a notification if `request` is 0. A negative size reports errno.
static void send_message(uint64_t request, int code, const void *body, ssize_t size) {
    if (size < 0) code = -errno, size = 0;
    struct fuse_out_header header = {sizeof header + size, code, request};
    struct iovec parts[] = {{&header, sizeof header}, {(void *)body, size}};
    if (writev(fuse, parts, 2) < 0 && errno != ENOENT) err(1, "writing to /dev/fuse");
}

static void evict_beyond(uint64_t pages_max) {
    for (;;) {
        pthread_mutex_lock(&lock);
        int64_t page = added - evicted > pages_max ? (int64_t)cached[evicted++ % PAGES_MAX] : -1;
        if (page >= 0) is_cached[page] = 0;
        pthread_mutex_unlock(&lock);
        if (page < 0) return;
        struct fuse_notify_inval_inode_out range = {FUSE_ROOT_ID, page * PAGE_BYTES, PAGE_BYTES};
        send_message(0, FUSE_NOTIFY_INVAL_INODE, &range, sizeof range);
    }
}

static void send_attributes(uint64_t request) {
    struct stat file;
    fstat(database, &file);
    struct fuse_attr_out reply = {
        .attr_valid = VALID_S,
        .attr = {.ino = FUSE_ROOT_ID, .size = file.st_size, .mode = file.st_mode, .nlink = 1},
    };
    send_message(request, 0, &reply, sizeof reply);
}

static void serve(struct fuse_in_header *header, char *buffer) {
    uint64_t request = header->unique;
    void *body = header + 1;
    switch (header->opcode) {
    case FUSE_INIT: {
        struct fuse_init_out reply = {FUSE_KERNEL_VERSION, FUSE_KERNEL_MINOR_VERSION, TRANSFER_BYTES,
                                      FUSE_ASYNC_READ | FUSE_BIG_WRITES, .max_write = TRANSFER_BYTES};
        return send_message(request, 0, &reply, sizeof reply);
    }
    case FUSE_OPEN: {
        struct fuse_open_out reply = {.open_flags = FOPEN_KEEP_CACHE};
        return send_message(request, 0, &reply, sizeof reply);
    }
    case FUSE_READ: {
        struct fuse_read_in *range = body;
        wait_for_delay();
        ssize_t size = pread(database, buffer, range->size, range->offset);
        record_cached(buffer, range->offset, size);
        return send_message(request, 0, buffer, size);
    }
    case FUSE_WRITE: {
        struct fuse_write_in *range = body;
        ssize_t size = pwrite(database, range + 1, range->size, range->offset);
        record_cached((char *)(range + 1), range->offset, size);
        struct fuse_write_out reply = {size};
        return send_message(request, 0, &reply, size < 0 ? size : (ssize_t)sizeof reply);
    }
    case FUSE_SETATTR: {
        struct fuse_setattr_in *change = body;
        if (change->valid & FATTR_SIZE && ftruncate(database, change->size))
            return send_message(request, 0, NULL, -1);
        return send_attributes(request);
    }
    case FUSE_GETATTR: return send_attributes(request);
    case FUSE_FSYNC: return send_message(request, 0, NULL, fdatasync(database));
    case FUSE_INTERRUPT: case FUSE_FORGET: case FUSE_BATCH_FORGET: return;  // these have no reply
    default: return send_message(request, -ENOSYS, NULL, 0);
    }
}

static void *serve_requests(void *unused) {
    char *request = malloc(TRANSFER_BYTES + PAGE_BYTES), *buffer = malloc(TRANSFER_BYTES);
    for (;;) {
        if (read(fuse, request, TRANSFER_BYTES + PAGE_BYTES) > 0) serve((void *)request, buffer);
        else if (errno != EINTR && errno != ENOENT) err(1, "reading from /dev/fuse");
    }
}

static void cover(const char *path) {
    if ((database = open(path, O_RDWR | O_CLOEXEC)) < 0) err(1, "%s", path);
    if ((fuse = open("/dev/fuse", O_RDWR | O_CLOEXEC)) < 0) err(1, "/dev/fuse");
    char options[128];
    snprintf(options, sizeof options, "fd=%d,rootmode=%o,user_id=0,group_id=0", fuse, S_IFREG);
    if (unshare(CLONE_NEWNS) || mount(NULL, "/", NULL, MS_REC | MS_PRIVATE, NULL) ||
        mount("slow_pages", path, "fuse", 0, options))
        err(1, "mounting on %s", path);
}

int main(int count, char **words) {
    if (count < 5) errx(2, "usage: slow_pages DELAY_FILE CACHE_BYTES DATABASE COMMAND...");
    map_delay_file(words[1]);
    cover(words[3]);
    exec_and_continue_in_child(words + 4);
    start_threads(CONCURRENT_REQUESTS, serve_requests, NULL);
    for (;; usleep(EVICT_EVERY_US))
        if (delay->delay_ns) evict_beyond(atoll(words[2]) / PAGE_BYTES);
}

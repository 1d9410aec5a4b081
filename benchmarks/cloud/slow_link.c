// usage: slow_link DELAY_FILE PORT TARGET_PORT
// A TCP proxy on the loopback interface that delays each direction, without limiting its bandwidth.
// Prints a line once it listens.
#include "delay.h"

#include <arpa/inet.h>
#include <netinet/tcp.h>
#include <poll.h>
#include <stdio.h>
#include <sys/socket.h>

#define CHUNK_BYTES (256 << 10)
#define CHUNKS_MAX 256

struct connection {
    int sockets[2];
    _Atomic int started, ended;  // its two threads, one for each direction
};

struct chunk {
    uint64_t arrived_ns;
    ssize_t size;
    char *bytes;
};

static void forward(int from, int to) {
    struct chunk queue[CHUNKS_MAX];
    char buffer[CHUNK_BYTES];
    uint64_t sent = 0, received = 0;
    for (int is_open = 1; is_open || sent < received;) {
        struct chunk *oldest = sent < received ? &queue[sent % CHUNKS_MAX] : NULL;
        int64_t left_ns = oldest ? (int64_t)(oldest->arrived_ns + delay->delay_ns - now_ns()) : 0;
        if (oldest && left_ns <= 0) {
            record_wait(oldest->arrived_ns);
            if (send(to, oldest->bytes, oldest->size, MSG_NOSIGNAL) < oldest->size) is_open = 0;
            free(oldest->bytes);
            sent++;
            continue;
        }
        struct timespec timeout = timespec_of(left_ns);
        struct pollfd source = {is_open && received - sent < CHUNKS_MAX ? from : -1, POLLIN};
        if (ppoll(&source, 1, oldest ? &timeout : NULL, NULL) <= 0) continue;
        ssize_t size = read(from, buffer, sizeof buffer);
        if ((is_open = size > 0))
            queue[received++ % CHUNKS_MAX] =
                (struct chunk){now_ns(), size, memcpy(malloc(size), buffer, size)};
    }
}

static void *serve_direction(void *argument) {
    struct connection *connection = argument;
    int *sockets = connection->sockets, side = connection->started++;
    forward(sockets[side], sockets[!side]);
    shutdown(sockets[!side], SHUT_RDWR);
    if (connection->ended++) {
        close(sockets[0]);
        close(sockets[1]);
        free(connection);
    }
    return NULL;
}

static struct sockaddr_in loopback(const char *port) {
    return (struct sockaddr_in){AF_INET, htons(atoi(port)), {htonl(INADDR_LOOPBACK)}};
}

int main(int count, char **words) {
    if (count != 4) errx(2, "usage: slow_link DELAY_FILE PORT TARGET_PORT");
    prctl(PR_SET_PDEATHSIG, SIGKILL);
    map_delay_file(words[1]);
    struct sockaddr_in own = loopback(words[2]), target = loopback(words[3]);
    int on = 1, listener = socket(AF_INET, SOCK_STREAM, 0);
    setsockopt(listener, SOL_SOCKET, SO_REUSEADDR, &on, sizeof on);
    if (bind(listener, (void *)&own, sizeof own) || listen(listener, 64)) err(1, "port %s", words[2]);
    puts("listening");
    fflush(stdout);
    for (;;) {
        int caller = accept(listener, NULL, NULL), callee = socket(AF_INET, SOCK_STREAM, 0);
        if (caller < 0 || connect(callee, (void *)&target, sizeof target)) {
            close(caller);
            close(callee);
            continue;
        }
        setsockopt(caller, IPPROTO_TCP, TCP_NODELAY, &on, sizeof on);
        setsockopt(callee, IPPROTO_TCP, TCP_NODELAY, &on, sizeof on);
        struct connection *connection = malloc(sizeof *connection);
        *connection = (struct connection){{caller, callee}};
        start_threads(2, serve_direction, connection);
    }
}

// usage: slow_syncs DELAY_FILE COMMAND...
// Runs a command whose fsync and fdatasync calls wait before they begin. A seccomp filter stops only
// these two calls, so this works in any language, and other system calls keep their speed.
#include "delay.h"

#include <linux/filter.h>
#include <linux/seccomp.h>
#include <stddef.h>
#include <sys/ioctl.h>
#include <sys/syscall.h>

#define CONCURRENT_SYNCS 6

static int listener;

static void install_filter(void) {
    struct sock_filter steps[] = {
        BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, nr)),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_fsync, 2, 0),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_fdatasync, 1, 0),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_USER_NOTIF),
    };
    struct sock_fprog filter = {sizeof steps / sizeof *steps, steps};
    // A signal must not restart the wait, and the filter must not turn on CPU mitigations.
    int flags = SECCOMP_FILTER_FLAG_NEW_LISTENER | SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV |
                SECCOMP_FILTER_FLAG_SPEC_ALLOW;
    prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0);
    listener = syscall(SYS_seccomp, SECCOMP_SET_MODE_FILTER, flags, &filter);
    if (listener < 0) err(1, "seccomp (needs Linux 5.19)");
}

static void *delay_calls(void *unused) {
    for (;;) {
        struct seccomp_notif call = {0};
        if (ioctl(listener, SECCOMP_IOCTL_NOTIF_RECV, &call) < 0) continue;  // it was interrupted
        wait_for_delay();
        struct seccomp_notif_resp reply = {.id = call.id, .flags = SECCOMP_USER_NOTIF_FLAG_CONTINUE};
        ioctl(listener, SECCOMP_IOCTL_NOTIF_SEND, &reply);
    }
    return NULL;
}

int main(int count, char **words) {
    if (count < 3) errx(2, "usage: slow_syncs DELAY_FILE COMMAND...");
    map_delay_file(words[1]);
    install_filter();
    exec_and_continue_in_child(words + 2);
    start_threads(CONCURRENT_SYNCS, delay_calls, NULL);
    pause();
}

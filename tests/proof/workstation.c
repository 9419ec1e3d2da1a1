// A preloaded library that makes a process see 16 cores, and denies it io_uring as Docker does.

#define _GNU_SOURCE
#include <errno.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <sched.h>
#include <stddef.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <unistd.h>

enum { REPORTED_CORES = 16 };

int sched_getaffinity(pid_t pid, size_t size, cpu_set_t *cores) {
    (void)pid;
    CPU_ZERO_S(size, cores);
    for (int core = 0; core < REPORTED_CORES; core++) {
        CPU_SET_S(core, size, cores);
    }
    return 0;
}

__attribute__((constructor)) static void deny_io_uring(void) {
    int saved_errno = errno;
    // Children inherit the filter.
    int is_denied = syscall(SYS_io_uring_setup, 0, nullptr) < 0 && errno == EPERM;
    errno = saved_errno;
    if (is_denied) {
        return;
    }
    struct sock_filter rules[] = {
        BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, nr)),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_io_uring_setup, 0, 1),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ERRNO | EPERM),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW),
    };
    struct sock_fprog filter = {sizeof rules / sizeof *rules, rules};
    if (prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) || prctl(PR_SET_SECCOMP, SECCOMP_MODE_FILTER, &filter)) {
        perror("denying io_uring");
        exit(1);
    }
}

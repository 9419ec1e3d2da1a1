// A model of a disk for each node, for LD_PRELOAD: on tmpfs, a flush sleeps for FLUSH_US. So flushes
// neither wait for each other nor take CPU time. Files elsewhere are flushed as usual.
// If MODEL_DISKS_CONTROL names the control block of the model disks, their latency applies instead.

#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <linux/magic.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <sys/vfs.h>
#include <time.h>
#include <unistd.h>

#include "model_disks.h"

static struct control *control = &(struct control){.latency_us = FLUSH_US};

__attribute__((constructor)) static void map_control(void) {
    const char *path = getenv("MODEL_DISKS_CONTROL");
    if (!path) {
        return;
    }
    int fd = open(path, O_RDONLY);
    if (fd < 0 || (control = mmap(nullptr, sizeof *control, PROT_READ, MAP_SHARED, fd, 0)) == MAP_FAILED) {
        perror(path);
        exit(1);
    }
    close(fd);
}

static int flush(long system_call, int fd) {
    struct statfs file_system;
    if (fstatfs(fd, &file_system) != 0 || file_system.f_type != TMPFS_MAGIC) {
        return syscall(system_call, fd);
    }
    // The default slack would add up to 50 µs. The thread's other timers keep theirs.
    long slack_ns = prctl(PR_GET_TIMERSLACK);
    prctl(PR_SET_TIMERSLACK, 1L);
    uint64_t flush_us = control->latency_us;
    struct timespec left = {.tv_sec = flush_us / 1000000, .tv_nsec = flush_us % 1000000 * 1000};
    while (nanosleep(&left, &left) != 0 && errno == EINTR) {
    }
    prctl(PR_SET_TIMERSLACK, slack_ns);
    return 0;
}

int fdatasync(int fd) { return flush(SYS_fdatasync, fd); }

int fsync(int fd) { return flush(SYS_fsync, fd); }

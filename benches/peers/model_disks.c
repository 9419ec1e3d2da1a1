// The server of the model disks: a FUSE file system in memory with a file for each disk, named "0",
// "1" and so on. It answers each read and write after the latency, any number of them at once.
//
// harness/model_disks.py starts it as `model_disks FUSE_FD CONTROL_FD DIRECTORY`. The server
// 1. adds a loop device for each disk, and prints their numbers on one line;
// 2. waits for the end of its input, while the caller mounts FUSE_FD;
// 3. serves until the kernel releases the file system;
// 4. removes the loop devices and the empty DIRECTORY, even if the caller was killed.

#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <linux/fuse.h>
#include <linux/loop.h>
#include <poll.h>
#include <sched.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/stat.h>
#include <sys/uio.h>
#include <time.h>
#include <unistd.h>

#include "model_disks.h"

// Headers before Linux 6.2 lack it.
#ifndef FOPEN_PARALLEL_DIRECT_WRITES
#define FOPEN_PARALLEL_DIRECT_WRITES (1 << 6)
#endif

enum {
    BLOCK_BYTES = 4096,
    // FUSE's default limit.
    MAX_REQUEST_BYTES = 1 << 20,
    // Far more than the queues of the loop devices hold, which is 128 each.
    MAX_PENDING = 4096,
    FIRST_DISK_INODE = FUSE_ROOT_ID + 1,
    // Names and attributes never change.
    CACHE_SECONDS = 86400,
    SECOND_NS = 1000000000,
    // An idle disk saves up its quota for so long.
    BURST_NS = SECOND_NS / 100,
    // Other programs take the lowest free loop device, so they stay clear of these.
    FIRST_LOOP_NUMBER = 256,
};
// Room for the logs of several clusters. Only blocks that were written take memory.
static const uint64_t DISK_BYTES = 4ULL << 30;

struct disk {
    char *bytes;
    int loop_number;
    // The earliest start of the next request under the quota.
    int64_t next_start_ns;
};

// A request that waits for its reply.
struct request {
    uint64_t id;
    int64_t due_ns;
    uint32_t size;
    // The result of a read, or nullptr for a write.
    const char *data;
};

static int fuse;
static struct control *control;
static struct disk disks[DISK_COUNT];
static struct request pending[MAX_PENDING];
static int pending_count;

static bool fail(const char *action) {
    fprintf(stderr, "model disks: cannot %s: %s\n", action, strerror(errno));
    return false;
}

static int64_t now_ns(void) {
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return (int64_t)now.tv_sec * SECOND_NS + now.tv_nsec;
}

static int64_t max(int64_t a, int64_t b) { return a < b ? b : a; }

static void reply(uint64_t id, int error, const void *body, size_t size) {
    struct fuse_out_header header = {.len = sizeof header + size, .error = -error, .unique = id};
    struct iovec parts[] = {{&header, sizeof header}, {(void *)body, size}};
    // ENOENT: the kernel has aborted the request.
    if (writev(fuse, parts, 2) < 0 && errno != ENOENT) {
        fail("reply");
    }
}

// Charges a new request to the disk's quota, and returns the time of its reply.
static int64_t schedule(struct disk *disk) {
    int64_t start_ns = now_ns();
    uint64_t iops = control->iops;
    if (iops > 0) {
        int64_t allowed_ns = max(disk->next_start_ns, start_ns - BURST_NS);
        disk->next_start_ns = allowed_ns + SECOND_NS / iops;
        start_ns = max(start_ns, allowed_ns);
    }
    return start_ns + control->latency_us * 1000;
}

// Begins a write of `written`, or a read if that is nullptr.
static void begin_transfer(const struct fuse_in_header *header, uint64_t offset, uint32_t size,
                           const void *written) {
    if (DISK_BYTES < offset + size || pending_count == MAX_PENDING) {
        reply(header->unique, EIO, nullptr, 0);
        return;
    }
    int number = header->nodeid - FIRST_DISK_INODE;
    struct disk *disk = &disks[number];
    struct request request = {.id = header->unique, .due_ns = schedule(disk), .size = size};
    if (written) {
        memcpy(disk->bytes + offset, written, size);
    } else {
        request.data = disk->bytes + offset;
    }
    pending[pending_count++] = request;
    control->request_counts[number]++;
}

// Replies to the requests that are due. Returns the time of the next reply, or INT64_MAX.
static int64_t end_transfers(void) {
    int64_t now = now_ns();
    int64_t next_ns = INT64_MAX;
    int kept = 0;
    for (int i = 0; i < pending_count; i++) {
        struct request request = pending[i];
        if (now < request.due_ns) {
            pending[kept++] = request;
            next_ns = request.due_ns < next_ns ? request.due_ns : next_ns;
        } else if (request.data) {
            reply(request.id, 0, request.data, request.size);
        } else {
            struct fuse_write_out out = {.size = request.size};
            reply(request.id, 0, &out, sizeof out);
        }
    }
    pending_count = kept;
    return next_ns;
}

static struct fuse_attr attributes(uint64_t inode) {
    if (inode == FUSE_ROOT_ID) {
        return (struct fuse_attr){.ino = inode, .mode = S_IFDIR | 0700, .nlink = 2};
    }
    return (struct fuse_attr){.ino = inode, .mode = S_IFREG | 0600, .nlink = 1, .size = DISK_BYTES};
}

static void look_up(uint64_t id, const char *name) {
    unsigned number = name[0] - '0';
    if (DISK_COUNT <= number || name[1] != '\0') {
        reply(id, ENOENT, nullptr, 0);
        return;
    }
    struct fuse_entry_out out = {
        .nodeid = FIRST_DISK_INODE + number,
        .entry_valid = CACHE_SECONDS,
        .attr_valid = CACHE_SECONDS,
        .attr = attributes(FIRST_DISK_INODE + number),
    };
    reply(id, 0, &out, sizeof out);
}

static void handle(const struct fuse_in_header *header) {
    const void *body = header + 1;
    uint64_t id = header->unique;
    switch (header->opcode) {
    case FUSE_INIT: {
        struct fuse_init_out out = {
            .major = FUSE_KERNEL_VERSION,
            .minor = FUSE_KERNEL_MINOR_VERSION,
            .flags = FUSE_ASYNC_DIO | FUSE_BIG_WRITES | FUSE_MAX_PAGES,
            .max_background = MAX_PENDING,
            .congestion_threshold = MAX_PENDING,
            .max_write = MAX_REQUEST_BYTES,
            .max_pages = MAX_REQUEST_BYTES / BLOCK_BYTES,
        };
        reply(id, 0, &out, sizeof out);
        break;
    }
    case FUSE_LOOKUP:
        look_up(id, body);
        break;
    case FUSE_GETATTR:
    case FUSE_SETATTR: {
        struct fuse_attr_out out = {.attr_valid = CACHE_SECONDS, .attr = attributes(header->nodeid)};
        reply(id, 0, &out, sizeof out);
        break;
    }
    case FUSE_OPEN: {
        struct fuse_open_out out = {.open_flags = FOPEN_DIRECT_IO | FOPEN_PARALLEL_DIRECT_WRITES};
        reply(id, 0, &out, sizeof out);
        break;
    }
    case FUSE_READ: {
        const struct fuse_read_in *in = body;
        begin_transfer(header, in->offset, in->size, nullptr);
        break;
    }
    case FUSE_WRITE: {
        const struct fuse_write_in *in = body;
        begin_transfer(header, in->offset, in->size, in + 1);
        break;
    }
    case FUSE_FSYNC:
    case FUSE_FLUSH:
    case FUSE_RELEASE:
        reply(id, 0, nullptr, 0);
        break;
    case FUSE_FORGET:
    case FUSE_BATCH_FORGET:
    case FUSE_INTERRUPT:
        break;
    default:
        reply(id, ENOSYS, nullptr, 0);
    }
}

static bool serve(void) {
    static alignas(uint64_t) char buffer[MAX_REQUEST_BYTES + FUSE_MIN_READ_BUFFER];
    // A disk does not wait for a core, and has no timer slack.
    prctl(PR_SET_TIMERSLACK, 1L);
    if (sched_setscheduler(0, SCHED_FIFO, &(struct sched_param){.sched_priority = 1}) != 0) {
        fail("get real-time priority, so busy cores will add latency");
    }
    for (;;) {
        int64_t next_ns = end_transfers();
        int64_t left_ns = max(0, next_ns - now_ns());
        struct timespec timeout = {.tv_sec = left_ns / SECOND_NS, .tv_nsec = left_ns % SECOND_NS};
        struct pollfd input = {.fd = fuse, .events = POLLIN};
        if (ppoll(&input, 1, pending_count > 0 ? &timeout : nullptr, nullptr) <= 0) {
            continue;
        }
        if (read(fuse, buffer, sizeof buffer) > 0) {
            handle((const void *)buffer);
        } else if (errno == ENODEV || errno == ECONNABORTED || errno == EPERM) {
            // The file system was released, or was never mounted.
            return true;
        } else if (errno != EAGAIN && errno != EINTR) {
            return fail("read a request");
        }
    }
}

// The loop devices are new, so that no other program inherits their queue settings.
static bool add_disks(int loop_control) {
    int number = FIRST_LOOP_NUMBER;
    for (struct disk *disk = disks; disk < disks + DISK_COUNT; disk++) {
        int flags = MAP_PRIVATE | MAP_ANONYMOUS | MAP_NORESERVE;
        disk->bytes = mmap(nullptr, DISK_BYTES, PROT_READ | PROT_WRITE, flags, -1, 0);
        if (disk->bytes == MAP_FAILED) {
            return fail("reserve memory");
        }
        for (; ioctl(loop_control, LOOP_CTL_ADD, number) < 0; number++) {
            if (errno != EEXIST) {
                return fail("add a loop device");
            }
        }
        disk->loop_number = number;
        printf("%d ", number);
    }
    printf("\n");
    return fflush(stdout) == 0;
}

static bool remove_loop_device(int loop_control, int number) {
    // The kernel may still be detaching the device, or udev probing it.
    for (int tries = 0; ioctl(loop_control, LOOP_CTL_REMOVE, number) < 0; tries++) {
        if (errno != EBUSY || tries == 500) {
            return fail("remove a loop device");
        }
        usleep(10000);
    }
    return true;
}

int main(int argc, char **argv) {
    if (argc != 4) {
        fprintf(stderr, "usage: %s FUSE_FD CONTROL_FD DIRECTORY\n", argv[0]);
        return 2;
    }
    // The server must outlive its users: unmounting ext4 writes to the disks.
    signal(SIGPIPE, SIG_IGN);
    signal(SIGTERM, SIG_IGN);
    fuse = atoi(argv[1]);
    control = mmap(nullptr, sizeof *control, PROT_READ | PROT_WRITE, MAP_SHARED, atoi(argv[2]), 0);
    int loop_control = open("/dev/loop-control", O_RDWR);
    bool ok = false;
    if (control == MAP_FAILED || loop_control < 0) {
        fail("open the control block and /dev/loop-control");
    } else if (add_disks(loop_control)) {
        while (getchar() != EOF) {
        }
        ok = serve();
    }
    close(fuse);
    for (int i = 0; i < DISK_COUNT && disks[i].loop_number != 0; i++) {
        ok &= remove_loop_device(loop_control, disks[i].loop_number);
    }
    rmdir(argv[3]);
    return ok ? 0 : 1;
}

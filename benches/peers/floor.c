// The floor of a replicated write: the system calls that no durable Raft can do without.
//
// Three threads are the nodes, with TCP on loopback between them. For each batch, the leader sends
// a short message to both followers, each node makes one durable write of the batch's length, and
// the followers answer. The batch is committed at two of three. There is no log, checksum, commit
// message, state machine or caller's thread, and the messages do not carry the commands.
//
// A batch begins when the last one is committed. With --spacing-us it also begins so long after
// the last one, and writes overlap, as suits a slow disk that serves many at once.
//
// It takes the options of every driver (README.md, "Adding a system"), and a directory for each
// node. With --blocking, a write is pwrite and fdatasync, and otherwise one direct write on
// io_uring. With --poll, the threads yield instead of sleeping.
// It needs Linux 5.19 and glibc 2.35.

#define _GNU_SOURCE
#include <arpa/inet.h>
#include <errno.h>
#include <fcntl.h>
#include <getopt.h>
#include <linux/io_uring.h>
#include <netinet/tcp.h>
#include <pthread.h>
#include <sched.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

enum {
    NODE_COUNT = 3,
    BLOCK_BYTES = 4096,
    MAX_WRITE_BYTES = 1 << 20,
    FILE_BYTES = 16 << 20,
    // About the length of Raft's message for one short command.
    MESSAGE_BYTES = 128,
    // The most writes in flight on a node, as in ringraft's journal.
    MAX_WRITES = 8,
    // The histogram has a bucket for each microsecond up to this.
    MAX_LATENCY_US = 2000000,
    // The number by which the poll names the ring. Those of the peers are 0 and 1.
    RING_EVENT = 2,
    FOREVER = -1,
    SECOND_NS = 1000000000,
    // An open loop that waits for its next command sleeps at least this long, as in ringraft.
    SHORTEST_SLEEP_NS = 100000,
};

static struct {
    double inflight, payload, rate, seconds, warm, spacing_us;
    bool is_blocking, polls;
} options = {.inflight = 1, .payload = 16, .seconds = 5};

// Commands have indexes from 1, as in Raft.
struct write {
    int64_t last_index;
    int bytes;
    bool has_ended;
};

struct node {
    int file, poll, ring;
    // A follower has only the first: its connection to the leader.
    int peers[2];
    // The index in each peer's last message.
    int64_t heard[2];
    // The last command in any write, and the last durable one.
    int64_t written, durable;
    // Write number n has slot n % MAX_WRITES. Those in `ended_count..begun_count` are in flight.
    struct write writes[MAX_WRITES];
    unsigned begun_count, ended_count;
    off_t offset;
    char *buffer, *queues;
    struct io_uring_params params;
    struct io_uring_sqe *requests;
};

static uint32_t histogram[MAX_LATENCY_US + 1];

static void require(bool holds, const char *what) {
    if (!holds) {
        fprintf(stderr, "floor: %s: %s\n", what, strerror(errno));
        exit(1);
    }
}

static int64_t min(int64_t a, int64_t b) { return a < b ? a : b; }

static int64_t max(int64_t a, int64_t b) { return a > b ? a : b; }

static int64_t read_clock_ns(clockid_t clock) {
    struct timespec time;
    clock_gettime(clock, &time);
    return time.tv_sec * SECOND_NS + time.tv_nsec;
}

static void *map(size_t bytes, int flags, int fd, off_t offset) {
    void *memory = mmap(nullptr, bytes, PROT_READ | PROT_WRITE, flags, fd, offset);
    require(memory != MAP_FAILED, "mmap");
    return memory;
}

static _Atomic unsigned *queue_field(struct node *node, unsigned offset) {
    return (_Atomic unsigned *)(node->queues + offset);
}

static void watch(struct node *node, int fd, unsigned number) {
    struct epoll_event event = {.events = EPOLLIN | EPOLLET, .data.u32 = number};
    require(epoll_ctl(node->poll, EPOLL_CTL_ADD, fd, &event) == 0, "epoll_ctl");
}

static void open_ring(struct node *node) {
    struct io_uring_params *params = &node->params;
    params->flags = IORING_SETUP_COOP_TASKRUN;
    node->ring = syscall(SYS_io_uring_setup, MAX_WRITES, params);
    require(node->ring >= 0, "io_uring_setup");
    // One page holds both queues.
    node->queues = map(BLOCK_BYTES, MAP_SHARED, node->ring, IORING_OFF_SQ_RING);
    size_t request_bytes = MAX_WRITES * sizeof *node->requests;
    node->requests = map(request_bytes, MAP_SHARED, node->ring, IORING_OFF_SQES);
    for (unsigned slot = 0; slot < MAX_WRITES; slot++) {
        queue_field(node, params->sq_off.array)[slot] = slot;
    }
    watch(node, node->ring, RING_EVENT);
}

// The file is filled first, so that no write has to allocate blocks.
static void open_node(struct node *node, const char *directory) {
    int flags = options.is_blocking ? 0 : O_DIRECT | O_DSYNC;
    node->file = open(directory, O_RDWR | O_TMPFILE | flags, 0600);
    require(node->file >= 0, directory);
    node->buffer = map(MAX_WRITE_BYTES, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    memset(node->buffer, 0x5a, MAX_WRITE_BYTES);
    for (off_t at = 0; at < FILE_BYTES; at += MAX_WRITE_BYTES) {
        require(pwrite(node->file, node->buffer, MAX_WRITE_BYTES, at) == MAX_WRITE_BYTES, directory);
    }
    require(fsync(node->file) == 0, directory);
    node->poll = epoll_create1(0);
    require(node->poll >= 0, "epoll_create1");
    if (!options.is_blocking) {
        open_ring(node);
    }
}

static void add_peer(struct node *node, unsigned number, int socket) {
    int on = 1;
    require(setsockopt(socket, IPPROTO_TCP, TCP_NODELAY, &on, sizeof on) == 0, "TCP_NODELAY");
    node->peers[number] = socket;
    watch(node, socket, number);
}

static void connect_nodes(struct node nodes[NODE_COUNT]) {
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_addr = {htonl(INADDR_LOOPBACK)}};
    socklen_t length = sizeof address;
    int listener = socket(AF_INET, SOCK_STREAM, 0);
    require(bind(listener, &address, length) == 0 && listen(listener, 2) == 0, "listen");
    require(getsockname(listener, &address, &length) == 0, "getsockname");
    for (unsigned peer = 0; peer < 2; peer++) {
        int dialled = socket(AF_INET, SOCK_STREAM, 0);
        require(connect(dialled, &address, length) == 0, "connect");
        add_peer(&nodes[0], peer, dialled);
        add_peer(&nodes[peer + 1], 0, accept(listener, nullptr, nullptr));
    }
}

static void send_index(int socket, int64_t index) {
    int64_t message[MESSAGE_BYTES / 8] = {index};
    require(send(socket, message, MESSAGE_BYTES, 0) == MESSAGE_BYTES, "send");
}

// Only the last message counts, because indexes only rise.
static void receive(struct node *node, unsigned peer) {
    int64_t words[8192];
    ssize_t bytes;
    do {
        bytes = recv(node->peers[peer], words, sizeof words, MSG_DONTWAIT);
        if (bytes > 0) {
            require(bytes % MESSAGE_BYTES == 0, "loopback has split a message");
            node->heard[peer] = words[(bytes - MESSAGE_BYTES) / 8];
        }
    } while (bytes == sizeof words);
}

// Begins to make the commands up to `index` durable, unless too many writes are in flight.
static void begin_write(struct node *node, int64_t index) {
    unsigned depth = options.spacing_us > 0 ? MAX_WRITES : 1;
    if (index == node->written || node->begun_count - node->ended_count == depth) {
        return;
    }
    int64_t commands = min(index - node->written, MAX_WRITE_BYTES / options.payload);
    int bytes = ((commands * (int64_t)options.payload - 1) / BLOCK_BYTES + 1) * BLOCK_BYTES;
    off_t offset = node->offset + bytes <= FILE_BYTES ? node->offset : 0;
    node->offset = offset + bytes;
    node->written += commands;
    if (options.is_blocking) {
        require(pwrite(node->file, node->buffer, bytes, offset) == bytes, "pwrite");
        require(fdatasync(node->file) == 0, "fdatasync");
        node->durable = node->written;
        return;
    }
    unsigned slot = node->begun_count++ % MAX_WRITES;
    node->writes[slot] = (struct write){.last_index = node->written, .bytes = bytes};
    node->requests[slot] = (struct io_uring_sqe){
        .opcode = IORING_OP_WRITE,
        .fd = node->file,
        .addr = (uintptr_t)node->buffer,
        .len = bytes,
        .off = offset,
        .user_data = slot,
    };
    ++*queue_field(node, node->params.sq_off.tail);
    require(syscall(SYS_io_uring_enter, node->ring, 1, 0, 0, nullptr, 0) == 1, "io_uring_enter");
}

// Writes may end in any order. One counts when all earlier ones have ended too.
static void reap(struct node *node) {
    if (options.is_blocking) {
        return;
    }
    struct io_cqring_offsets *at = &node->params.cq_off;
    struct io_uring_cqe *completions = (struct io_uring_cqe *)(node->queues + at->cqes);
    _Atomic unsigned *head = queue_field(node, at->head);
    for (; *head != *queue_field(node, at->tail); ++*head) {
        struct io_uring_cqe *completion = &completions[*head % node->params.cq_entries];
        struct write *write = &node->writes[completion->user_data];
        errno = completion->res < 0 ? -completion->res : EIO;
        require(completion->res == write->bytes, "a direct write");
        write->has_ended = true;
    }
    for (; node->ended_count != node->begun_count; node->ended_count++) {
        struct write *oldest = &node->writes[node->ended_count % MAX_WRITES];
        if (!oldest->has_ended) {
            break;
        }
        node->durable = oldest->last_index;
    }
}

// Writes the commands up to `index`, and waits for one event, for `wait_ns` at most.
static void step(struct node *node, int64_t index, int64_t wait_ns) {
    int64_t durable = node->durable;
    begin_write(node, index);
    reap(node);
    if (node->durable > durable) {
        return;
    }
    if (options.polls) {
        sched_yield();
        wait_ns = 0;
    }
    struct epoll_event events[3];
    struct timespec wait = {.tv_sec = wait_ns / SECOND_NS, .tv_nsec = wait_ns % SECOND_NS};
    int count = epoll_pwait2(node->poll, events, 3, wait_ns == FOREVER ? nullptr : &wait, nullptr);
    require(count >= 0 || errno == EINTR, "epoll_pwait2");
    for (int i = 0; i < count; i++) {
        if (events[i].data.u32 != RING_EVENT) {
            receive(node, events[i].data.u32);
        }
    }
    reap(node);
}

static void *follow(void *follower) {
    struct node *node = follower;
    for (int64_t acknowledged = 0;;) {
        step(node, node->heard[0], FOREVER);
        if (node->durable > acknowledged) {
            acknowledged = node->durable;
            send_index(node->peers[0], acknowledged);
        }
    }
    return nullptr;
}

// The median of the three durable indexes.
static int64_t commit_index(const struct node *leader) {
    int64_t low = min(leader->heard[0], leader->heard[1]);
    int64_t high = max(leader->heard[0], leader->heard[1]);
    return max(low, min(leader->durable, high));
}

struct interval {
    int64_t done, unsent;
    double seconds;
};

// Runs the load with a schedule of its own, waits for its last commands, and fills the histogram.
// In an open loop, the latency of a command counts from its planned start.
static struct interval lead(struct node *leader, double seconds) {
    memset(histogram, 0, sizeof histogram);
    const int64_t base = commit_index(leader), begin_ns = read_clock_ns(CLOCK_MONOTONIC);
    const int64_t spacing_ns = options.spacing_us * 1e3;
    const bool is_open_loop = options.rate > 0;
    const double gap_ns = is_open_loop ? 1e9 / options.rate : 0;
    int64_t sent = 0, done = 0, sent_ns = 0, now_ns = 0;
    for (bool may_send = seconds > 0; may_send || done < sent; may_send = now_ns < seconds * 1e9) {
        int64_t room_end = done + options.inflight;
        int64_t due = is_open_loop ? min(now_ns / gap_ns + 1, room_end) : room_end;
        bool is_spaced = spacing_ns > 0 && now_ns >= sent_ns + spacing_ns;
        if (may_send && due > sent && (done == sent || is_spaced)) {
            sent = due;
            sent_ns = now_ns;
            send_index(leader->peers[0], base + sent);
            send_index(leader->peers[1], base + sent);
        }
        int64_t wait_ns = FOREVER;
        if (may_send && is_open_loop && sent < room_end && (done == sent || spacing_ns > 0)) {
            now_ns = read_clock_ns(CLOCK_MONOTONIC) - begin_ns;
            int64_t until_due_ns = (int64_t)(sent * gap_ns + 1) - now_ns;
            wait_ns = until_due_ns > 0 ? max(until_due_ns, SHORTEST_SLEEP_NS) : 0;
            wait_ns = max(wait_ns, done == sent ? 0 : sent_ns + spacing_ns - now_ns);
        }
        step(leader, base + sent, wait_ns);
        now_ns = read_clock_ns(CLOCK_MONOTONIC) - begin_ns;
        for (int64_t committed = commit_index(leader) - base; done < committed; done++) {
            int64_t start_ns = is_open_loop ? done * gap_ns : sent_ns;
            histogram[min((now_ns - start_ns + 500) / 1000, MAX_LATENCY_US)]++;
        }
    }
    int64_t unsent = max((int64_t)(seconds * options.rate) - sent, 0);
    return (struct interval){.done = done, .unsent = unsent, .seconds = now_ns / 1e9};
}

static int quantile_us(double quantile, int64_t count) {
    int us = 0;
    for (int64_t seen = histogram[0]; seen < quantile * count; seen += histogram[us]) {
        us++;
    }
    return us;
}

static void exit_with_usage(void) {
    fputs("usage: floor [--inflight N] [--payload BYTES] [--rate N] [--seconds S] [--warm S]\n"
          "             [--spacing-us N] [--blocking] [--poll] DIR DIR DIR\n",
          stderr);
    exit(2);
}

static void parse_options(int argc, char **argv) {
    const struct option names[] = {
        {"inflight", required_argument, nullptr, 0}, {"payload", required_argument, nullptr, 0},
        {"rate", required_argument, nullptr, 0},     {"seconds", required_argument, nullptr, 0},
        {"warm", required_argument, nullptr, 0},     {"spacing-us", required_argument, nullptr, 0},
        {"blocking", no_argument, nullptr, 'b'},     {"poll", no_argument, nullptr, 'p'},
        {0},
    };
    double *numbers[] = {&options.inflight, &options.payload, &options.rate,
                         &options.seconds,  &options.warm,    &options.spacing_us};
    for (int found, at; (found = getopt_long(argc, argv, "", names, &at)) != -1;) {
        if (found == '?') {
            exit_with_usage();
        } else if (found == 'b') {
            options.is_blocking = true;
        } else if (found == 'p') {
            options.polls = true;
        } else {
            char *end;
            *numbers[at] = strtod(optarg, &end);
            if (end == optarg || *end || !(0 <= *numbers[at] && *numbers[at] <= 1e9)) {
                exit_with_usage();
            }
        }
    }
    bool fits = 1 <= options.payload && options.payload <= MAX_WRITE_BYTES;
    if (argc - optind != NODE_COUNT || !fits || options.inflight < 1 || options.seconds == 0) {
        exit_with_usage();
    }
}

int main(int argc, char **argv) {
    static struct node nodes[NODE_COUNT];
    parse_options(argc, argv);
    for (int i = 0; i < NODE_COUNT; i++) {
        open_node(&nodes[i], argv[optind + i]);
    }
    connect_nodes(nodes);
    for (int i = 1; i < NODE_COUNT; i++) {
        pthread_t thread;
        errno = pthread_create(&thread, nullptr, follow, &nodes[i]);
        require(errno == 0, "pthread_create");
    }
    // The default slack would add up to 50 µs to each planned start.
    prctl(PR_SET_TIMERSLACK, 1L);
    lead(&nodes[0], options.warm);
    int64_t cpu_ns = read_clock_ns(CLOCK_PROCESS_CPUTIME_ID);
    struct interval run = lead(&nodes[0], options.seconds);
    cpu_ns = read_clock_ns(CLOCK_PROCESS_CPUTIME_ID) - cpu_ns;
    printf("{\"ops_per_s\": %.1f, \"p50_us\": %d, \"p99_us\": %d, \"p999_us\": %d, "
           "\"cpu_s_per_1k_ops\": %.6f, \"failed\": 0, \"unsent\": %lld}\n",
           run.done / run.seconds, quantile_us(0.5, run.done), quantile_us(0.99, run.done),
           quantile_us(0.999, run.done), cpu_ns / 1e6 / run.done, (long long)run.unsent);
    return 0;
}

// The control block of the model disks: shared memory that may change at any time.
// `Control` in harness/model_disks.py has the same layout.

#include <stdint.h>

enum { DISK_COUNT = 3 };

struct control {
    // The latency of each request.
    _Atomic uint64_t latency_us;
    // The quota of each disk in requests per second, or 0 for none.
    _Atomic uint64_t iops;
    // The reads and writes that each disk has received.
    _Atomic uint64_t request_counts[DISK_COUNT];
};

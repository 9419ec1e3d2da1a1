// A library for LD_PRELOAD that delays each flush by as many milliseconds as the file named by
// FLUSH_DELAY_FILE has bytes. A change of that length also affects the flushes in progress.

#include <stdlib.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static long now_ms(void) {
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return now.tv_sec * 1000 + now.tv_nsec / 1000000;
}

static int flush(long call, int fd) {
    const char *path = getenv("FLUSH_DELAY_FILE");
    long begin = now_ms();
    struct stat file;
    while (path && stat(path, &file) == 0 && now_ms() - begin < file.st_size) {
        usleep(10000);
    }
    return syscall(call, fd);
}

int fsync(int fd) { return flush(SYS_fsync, fd); }
int fdatasync(int fd) { return flush(SYS_fdatasync, fd); }

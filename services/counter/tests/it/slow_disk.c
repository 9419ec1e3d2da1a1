// Preloaded into a server. Each flush logs its thread, and takes a millisecond longer for each byte
// of the file that FLUSH_MS names.
#include <stdio.h>
#include <stdlib.h>
#include <sys/prctl.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

static int flush(long call, int fd) {
    char thread[16] = "";
    struct stat delay;
    prctl(PR_GET_NAME, thread);
    dprintf(STDERR_FILENO, "flush on %s\n", thread);
    if (stat(getenv("FLUSH_MS"), &delay) == 0) {
        usleep(1000 * delay.st_size);
    }
    return syscall(call, fd);
}

int fsync(int fd) { return flush(SYS_fsync, fd); }

int fdatasync(int fd) { return flush(SYS_fdatasync, fd); }

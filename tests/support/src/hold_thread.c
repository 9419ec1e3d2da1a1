// Stops threads of a server under test, prints a line, and holds them until the standard input
// ends. The kernel lets the threads go when this program ends, however it does.

#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/ptrace.h>
#include <sys/wait.h>
#include <unistd.h>

// Outside of a system call, a thread may hold a lock of the allocator, and so stop any other one.
static int is_in_system_call(pid_t thread) {
    char path[64];
    snprintf(path, sizeof path, "/proc/%d/syscall", thread);
    FILE *file = fopen(path, "r");
    if (!file) return 1;
    int first = fgetc(file);
    fclose(file);
    return first != '-';
}

static int hold(pid_t thread) {
    if (ptrace(PTRACE_SEIZE, thread, NULL, NULL)) return -1;
    for (int attempts = 1;; attempts++) {
        if (ptrace(PTRACE_INTERRUPT, thread, NULL, NULL) || waitpid(thread, NULL, __WALL) < 0) return -1;
        if (is_in_system_call(thread) || attempts == 1000) return 0;
        ptrace(PTRACE_CONT, thread, NULL, NULL);
        usleep(1000);
    }
}

int main(int count, char **arguments) {
    for (int at = 1; at < count; at++) {
        // A thread may have ended meanwhile.
        if (hold(atoi(arguments[at])) && errno != ESRCH) {
            perror("ptrace");
            return 1;
        }
    }
    puts("held");
    fflush(stdout);
    getchar();
    return 0;
}

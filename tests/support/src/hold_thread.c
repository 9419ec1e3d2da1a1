// Stops one thread of a server under test, prints a line, and holds the thread until the standard
// input ends. The kernel lets the thread go when this program ends, however it does.

#include <stdio.h>
#include <stdlib.h>
#include <sys/ptrace.h>
#include <sys/wait.h>

int main(int count, char **arguments) {
    pid_t thread = count == 2 ? atoi(arguments[1]) : 0;
    if (ptrace(PTRACE_SEIZE, thread, NULL, NULL) || ptrace(PTRACE_INTERRUPT, thread, NULL, NULL) ||
        waitpid(thread, NULL, __WALL) < 0) {
        perror("ptrace");
        return 1;
    }
    puts("held");
    fflush(stdout);
    getchar();
    return 0;
}

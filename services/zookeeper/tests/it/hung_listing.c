// Preloaded into a server: no directory can be listed while the file $HANG_FILE exists.

#define _GNU_SOURCE
#include <dirent.h>
#include <dlfcn.h>
#include <stdlib.h>
#include <unistd.h>

DIR *opendir(const char *path) {
    DIR *(*real)(const char *) = dlsym(RTLD_NEXT, "opendir");
    while (access(getenv("HANG_FILE"), F_OK) == 0) {
        usleep(10000);
    }
    return real(path);
}

// Simulates the surroundings of a node. Files in the directory SHIM_DIRECTORY control it; see shim.rs.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <netdb.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static const char *path_of(const char *name, char path[4096]) {
    snprintf(path, 4096, "%s/%s", getenv("SHIM_DIRECTORY"), name);
    return path;
}

static int exists(const char *name) {
    char path[4096];
    return access(path_of(name, path), F_OK) == 0;
}

// Never asks a real name server.
int getaddrinfo(const char *name, const char *port, const struct addrinfo *hints, struct addrinfo **out) {
    __typeof__(getaddrinfo) *real = dlsym(RTLD_NEXT, "getaddrinfo");
    struct addrinfo numeric = {.ai_flags = AI_NUMERICHOST, .ai_socktype = SOCK_STREAM}, **end = out;
    char path[4096], known[256], address[64];
    int delay;
    FILE *file = fopen(path_of("names", path), "re");
    while (file && fscanf(file, "%255s %63s %d", known, address, &delay) == 3)
        if (!strcmp(known, name) && !real(address, port, &numeric, end)) {
            usleep(delay * 1000);
            end = &(*end)->ai_next;
        }
    if (file) fclose(file);
    return end == out ? EAI_NONAME : 0;
}

int bind(int socket, __CONST_SOCKADDR_ARG address, socklen_t length) {
    __typeof__(bind) *real = dlsym(RTLD_NEXT, "bind");
    if (!exists("no-address")) return real(socket, address, length);
    errno = EADDRNOTAVAIL;
    return -1;
}

int epoll_wait(int poll, struct epoll_event *events, int count, int timeout) {
    __typeof__(epoll_wait) *real = dlsym(RTLD_NEXT, "epoll_wait");
    int ready = real(poll, events, count, timeout), error = errno;
    char thread[16];
    prctl(PR_GET_NAME, thread);
    while (!strncmp(thread, "actix-rt", 8) && exists("blocked")) sleep(1);
    errno = error;
    return ready;
}

int clock_gettime(clockid_t clock, struct timespec *now) {
    int result = syscall(SYS_clock_gettime, clock, now), error = errno;
    if (clock == CLOCK_REALTIME && exists("fast-clock")) now->tv_sec += 3600;
    errno = error;
    return result;
}

int pthread_create(pthread_t *thread, const pthread_attr_t *options, void *(*run)(void *), void *argument) {
    __typeof__(pthread_create) *real = dlsym(RTLD_NEXT, "pthread_create");
    static int started;
    char path[4096];
    int limit = -1;
    FILE *file = fopen(path_of("threads", path), "re");
    if (file && fscanf(file, "%d", &limit) != 1) limit = -1;
    if (file) fclose(file);
    if (limit >= 0 && __atomic_load_n(&started, __ATOMIC_SEQ_CST) >= limit) return EAGAIN;
    __atomic_add_fetch(&started, 1, __ATOMIC_SEQ_CST);
    return real(thread, options, run, argument);
}

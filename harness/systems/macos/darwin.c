/* Preloaded into every program: makes Linux's sockets and clocks behave as those of macOS do. */

#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <stdbool.h>
#include <stddef.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/un.h>
#include <time.h>

enum {
    PATH_LENGTH_MAX = 103, /* of a Unix socket */
    BUFFER_BYTES = 8192,   /* net.local.stream.sendspace */
    BACKLOG_MAX = 128,     /* kern.ipc.somaxconn */
};

/* Declares `linux_NAME`: the function of the C library that this file replaces. */
#define FIND_ORIGINAL(name)                     \
    static __typeof__(name) *linux_##name;      \
    if (linux_##name == NULL) {                 \
        linux_##name = dlsym(RTLD_NEXT, #name); \
    }

static int fail(int error) {
    errno = error;
    return -1;
}

/* -- sockets */

static int read_option(int descriptor, int option) {
    FIND_ORIGINAL(getsockopt);
    int value = 0;
    socklen_t size = sizeof value;
    linux_getsockopt(descriptor, SOL_SOCKET, option, &value, &size);
    return value;
}

/* Gives a Unix socket a small buffer. Returns its argument, which may be the -1 of a failure. */
static int with_small_buffer(int descriptor) {
    if (descriptor >= 0 && read_option(descriptor, SO_DOMAIN) == AF_UNIX) {
        int size = BUFFER_BYTES / 2; /* Linux doubles it */
        setsockopt(descriptor, SOL_SOCKET, SO_SNDBUF, &size, sizeof size);
    }
    return descriptor;
}

/* Returns the error for an address that macOS does not have, or 0. */
static int check_address(const struct sockaddr *address, socklen_t size) {
    if (address->sa_family != AF_UNIX) {
        return 0;
    }
    const char *path = ((const struct sockaddr_un *)address)->sun_path;
    size_t length = strnlen(path, size - offsetof(struct sockaddr_un, sun_path));
    if (length == 0) { /* Linux's abstract namespace */
        return ENOENT;
    }
    return length > PATH_LENGTH_MAX ? ENAMETOOLONG : 0;
}

int socket(int domain, int type, int protocol) {
    FIND_ORIGINAL(socket);
    return with_small_buffer(linux_socket(domain, type, protocol));
}

int socketpair(int domain, int type, int protocol, int pair[2]) {
    FIND_ORIGINAL(socketpair);
    if (linux_socketpair(domain, type, protocol, pair) != 0) {
        return -1;
    }
    with_small_buffer(pair[0]);
    with_small_buffer(pair[1]);
    return 0;
}

int accept4(int listener, __SOCKADDR_ARG address, socklen_t *size, int flags) {
    FIND_ORIGINAL(accept4);
    return with_small_buffer(linux_accept4(listener, address, size, flags));
}

int bind(int descriptor, __CONST_SOCKADDR_ARG address, socklen_t size) {
    FIND_ORIGINAL(bind);
    int error = check_address(address.__sockaddr__, size);
    return error ? fail(error) : linux_bind(descriptor, address, size);
}

int listen(int descriptor, int backlog) {
    FIND_ORIGINAL(listen);
    return linux_listen(descriptor, backlog < BACKLOG_MAX ? backlog : BACKLOG_MAX);
}

/* A Unix socket with a full backlog refuses a connection, where Linux lets the caller wait. */
int connect(int descriptor, __CONST_SOCKADDR_ARG address, socklen_t size) {
    FIND_ORIGINAL(connect);
    if (address.__sockaddr__->sa_family != AF_UNIX) {
        return linux_connect(descriptor, address, size);
    }
    int error = check_address(address.__sockaddr__, size);
    if (error) {
        return fail(error);
    }
    int flags = fcntl(descriptor, F_GETFL);
    fcntl(descriptor, F_SETFL, flags | O_NONBLOCK);
    error = linux_connect(descriptor, address, size) == 0 ? 0 : errno;
    fcntl(descriptor, F_SETFL, flags);
    return error ? fail(error == EAGAIN ? ECONNREFUSED : error) : 0;
}

int getsockopt(int descriptor, int level, int option, void *value, socklen_t *size) {
    FIND_ORIGINAL(getsockopt);
    bool is_missing = level == SOL_SOCKET && (option == SO_ACCEPTCONN || option == SO_PEERCRED);
    return is_missing ? fail(ENOPROTOOPT) : linux_getsockopt(descriptor, level, option, value, size);
}

/* A listener cannot be shut down, so that wakes no thread in `accept`. */
int shutdown(int descriptor, int how) {
    FIND_ORIGINAL(shutdown);
    return read_option(descriptor, SO_ACCEPTCONN) ? fail(ENOTCONN) : linux_shutdown(descriptor, how);
}

/* -- clocks
 *
 * `time.monotonic` misses a sleep, but CLOCK_MONOTONIC_RAW and the clock of uvloop count it.
 * On Linux, uvloop reads CLOCK_MONOTONIC_COARSE if that is exact enough.
 */

long slept_seconds = 3600; /* A program can raise it, to sleep once more. */

int clock_getres(clockid_t clock, struct timespec *resolution) {
    FIND_ORIGINAL(clock_getres);
    return linux_clock_getres(clock == CLOCK_MONOTONIC_COARSE ? CLOCK_MONOTONIC : clock, resolution);
}

int clock_gettime(clockid_t clock, struct timespec *now) {
    FIND_ORIGINAL(clock_gettime);
    if (clock != CLOCK_MONOTONIC_RAW && clock != CLOCK_MONOTONIC_COARSE) {
        return linux_clock_gettime(clock, now);
    }
    int result = linux_clock_gettime(CLOCK_MONOTONIC, now);
    now->tv_sec += slept_seconds;
    return result;
}

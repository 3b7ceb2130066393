/* A disk that stalls, is slow or is full for the lease file: preloaded into servers by Builder::faulty_disk (src/disk.rs).
 *
 * Only the module writes with pwrite. While the server's folder has a file "frozen", that call and fdatasync block. While it has
 * a file "slow", both calls take longer. While it has a file "full", pwrite can use only the blocks that a file has, and fallocate
 * fails. While it has a file "no-allocation", fallocate is not supported. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

static void wait_for_disk(useconds_t if_slow) {
    while (access("frozen", F_OK) == 0) usleep(1000);
    if (access("slow", F_OK) == 0) usleep(if_slow);
}

ssize_t pwrite64(int fd, const void *bytes, size_t count, off64_t position) {
    struct stat file;
    wait_for_disk(5000);

    if (access("full", F_OK) == 0 && fstat(fd, &file) == 0 && position + (off64_t)count > file.st_blocks * 512) {
        errno = ENOSPC;
        return -1;
    }
    return syscall(SYS_pwrite64, fd, bytes, count, position);
}

int fallocate(int fd, int mode, off_t position, off_t length) {
    if (access("no-allocation", F_OK) == 0) {
        errno = EOPNOTSUPP;
        return -1;
    }
    if (access("full", F_OK) == 0) {
        errno = ENOSPC;
        return -1;
    }
    return syscall(SYS_fallocate, fd, mode, position, length);
}

/* The next definition may be that of disk.c. */
int fdatasync(int fd) {
    int (*next)(int) = (int (*)(int))dlsym(RTLD_NEXT, "fdatasync");

    wait_for_disk(300000);
    return next(fd);
}

/* Valkey loads modules so that they find libc before this library. */
void *dlopen(const char *file, int flags) {
    void *(*next)(const char *, int) = (void *(*)(const char *, int))dlsym(RTLD_NEXT, "dlopen");
    return next ? next(file, flags & ~RTLD_DEEPBIND) : NULL;
}

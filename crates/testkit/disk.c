/* What a process has synced to disk: preloaded into servers by Builder::can_lose_power (src/power.rs).
 *
 * It keeps these files in the folder that REDISLOCK_SYNCED names:
 *
 *   lengths      For each sync, the file's number and the length that it had before, as two native 64-bit integers. What lies
 *                beyond that length may be gone after a loss of power.
 *   leases-ID    A lease file is overwritten in place, so this is its whole content before its last sync.
 *   leases       A link to the content of the file that was at REDISLOCK_LEASE_FILE when its folder was last synced.
 *   boot_id      If the test has written it, the process reads it in place of the kernel's.
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <limits.h>
#include <stdarg.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

static int folder = -1;
static int lengths = -1;
static char lease_file[PATH_MAX];
static struct stat lease_folder;

/* The server reuses the memory of its environment, so this copies what it needs. */
__attribute__((constructor)) static void open_record(void) {
    const char *record = getenv("REDISLOCK_SYNCED");
    const char *leases = getenv("REDISLOCK_LEASE_FILE");
    if (!record || !leases) return;

    mkdir(record, 0700);
    folder = open(record, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    lengths = openat(folder, "lengths", O_WRONLY | O_CREAT | O_APPEND | O_CLOEXEC, 0600);

    snprintf(lease_file, sizeof lease_file, "%s", leases);
    if (lengths < 0 || fstatat(folder, "..", &lease_folder, 0) != 0) abort();
}

/* Names the copy of a file's content. A new file can get the number of a deleted one, but not its time of birth. */
static int name_content(int fd, const char *path, char name[NAME_MAX]) {
    struct statx file;
    if (statx(fd, path, AT_EMPTY_PATH, STATX_INO | STATX_BTIME, &file) != 0) return 0;

    snprintf(name, NAME_MAX, "leases-%llu-%u", (unsigned long long)file.stx_ino, file.stx_btime.tv_nsec);
    return 1;
}

static int is_lease_file(int fd) {
    char link[NAME_MAX];
    char path[PATH_MAX] = "";
    snprintf(link, sizeof link, "/proc/self/fd/%d", fd);

    return readlink(link, path, sizeof path - 1) > 0 && strstr(path, "/.redislock-") != NULL;
}

/* Reads through the caller's descriptor, since closing another one would end the process's lock on that file. */
static int copy(int fd, const char *name) {
    int target = openat(folder, name, O_WRONLY | O_CREAT | O_TRUNC | O_CLOEXEC, 0600);
    char bytes[4096];
    off_t position = 0;
    ssize_t count;

    while ((count = pread(fd, bytes, sizeof bytes, position)) > 0 && write(target, bytes, count) == count) {
        position += count;
    }

    close(target);
    return count == 0;
}

/* Prepares, under the name `draft`, what a sync makes durable of the lease file. Returns whether there is something. */
static int prepare(int fd, const struct stat *file, const char *draft, char name[NAME_MAX]) {
    if (file->st_dev != lease_folder.st_dev || file->st_ino != lease_folder.st_ino) {
        return is_lease_file(fd) && name_content(fd, "", name) && copy(fd, draft);
    }

    char content[NAME_MAX];
    const char *target = name_content(AT_FDCWD, lease_file, content) ? content : "deleted";

    strcpy(name, "leases");
    unlinkat(folder, draft, 0);
    return symlinkat(target, folder, draft) == 0;
}

/* The next definition of the call may be that of faulty_disk.c. */
static int sync_and_record(const char *call, int fd) {
    int (*sync_file)(int) = (int (*)(int))dlsym(RTLD_NEXT, call);
    struct stat file;
    if (folder < 0 || fstat(fd, &file) != 0) return sync_file(fd);

    char draft[NAME_MAX];
    char name[NAME_MAX];
    snprintf(draft, sizeof draft, "draft-%ld", syscall(SYS_gettid));
    int has_draft = prepare(fd, &file, draft, name);

    if (sync_file(fd) != 0) return -1;

    uint64_t entry[2] = {file.st_ino, (uint64_t)file.st_size};
    if (write(lengths, entry, sizeof entry) != sizeof entry) abort();
    if (has_draft && renameat(folder, draft, folder, name) != 0) abort();
    return 0;
}

int fdatasync(int fd) { return sync_and_record("fdatasync", fd); }

int fsync(int fd) { return sync_and_record("fsync", fd); }

int open64(const char *path, int flags, ...) {
    if (strcmp(path, "/proc/sys/kernel/random/boot_id") == 0 && faccessat(folder, "boot_id", F_OK, 0) == 0) {
        return openat(folder, "boot_id", flags, 0);
    }

    va_list arguments;
    va_start(arguments, flags);
    mode_t mode = flags & O_CREAT ? va_arg(arguments, mode_t) : 0;
    va_end(arguments);

    return openat64(AT_FDCWD, path, flags, mode);
}

/* Valkey loads modules so that they find libc before this library. */
void *dlopen(const char *file, int flags) {
    void *(*next)(const char *, int) = (void *(*)(const char *, int))dlsym(RTLD_NEXT, "dlopen");
    return next ? next(file, flags & ~RTLD_DEEPBIND) : NULL;
}

// A program whose child calls setsid without exec, as in daemon(3). A shell can't do that, because its `setsid` is a
// program of its own.
//
//   forking daemon   starts such a child, and exits
//   forking reload   starts such a child a second after SIGHUP, and keeps running
//
// The processes end when the test's folder is removed.

#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

static void write_pid(const char *name) {
    FILE *file = fopen(name, "w");
    if (file == NULL) {
        exit(EXIT_FAILURE);
    }

    fprintf(file, "%d\n", (int)getpid());
    fclose(file);
}

static _Noreturn void run_until_the_test_ends(void) {
    while (access("program", F_OK) == 0) {
        usleep(200 * 1000);
    }

    exit(EXIT_SUCCESS);
}

static void start_detached_child(const char *pid_file) {
    if (fork() == 0) {
        setsid();
        write_pid(pid_file);
        run_until_the_test_ends();
    }
}

// The test sends the signal as soon as the file exists, so the signal is blocked first.
static void wait_for_sighup(const char *pid_file) {
    sigset_t signals;
    sigemptyset(&signals);
    sigaddset(&signals, SIGHUP);
    sigprocmask(SIG_BLOCK, &signals, NULL);

    write_pid(pid_file);

    int received;
    sigwait(&signals, &received);
}

int main(int count, char **arguments) {
    const char *mode = count == 2 ? arguments[1] : "";

    if (strcmp(mode, "daemon") == 0) {
        start_detached_child("daemon.pid");
        return EXIT_SUCCESS;
    }

    if (strcmp(mode, "reload") == 0) {
        wait_for_sighup("program.pid");
        sleep(1);

        start_detached_child("helper.pid");
        run_until_the_test_ends();
    }

    return EXIT_FAILURE;
}

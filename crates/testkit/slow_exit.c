/* A process that keeps its files open after its exit has begun: preloaded into servers by Builder::slow_exit.
 *
 * The kernel frees the memory of a large server before it closes that server's files, which can take seconds. */
#include <signal.h>

__attribute__((destructor)) static void stop_until_killed(void) { raise(SIGSTOP); }

/* A resolver whose first name server is down: preloaded into programs by src/slow_dns.rs.
 *
 * Each lookup of the name below takes as long as the C library waits for one name server, and then gives the loopback
 * address. No query is sent. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <netdb.h>
#include <string.h>
#include <unistd.h>

typedef int lookup(const char *, const char *, const struct addrinfo *, struct addrinfo **);

int getaddrinfo(const char *host, const char *service, const struct addrinfo *hints, struct addrinfo **result) {
    lookup *real_lookup = (lookup *)dlsym(RTLD_NEXT, "getaddrinfo");

    if (host && strcmp(host, "slow.test") == 0) {
        usleep(5050000);
        host = "127.0.0.1";
    }

    return real_lookup(host, service, hints, result);
}

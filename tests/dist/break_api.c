/* Makes the module of a release panic, although it has no fault and no switch for tests.
 *
 * The server loads this file as a module. It loads the real one, REDISLOCK_MODULE, and watches where that keeps its pointer
 * to RedisModule_ReplyWithNull. Then it clears the pointer. The module panics when it next replies with Null. */

#include <dlfcn.h>
#include <stdlib.h>
#include <string.h>

typedef int (*GetApi)(const char *name, void **pointer);
typedef int (*OnLoad)(void *context, void **arguments, int count);

static GetApi servers_get_api;
static void **reply_with_null;

static int watch_get_api(const char *name, void **pointer) {
    if (strcmp(name, "RedisModule_ReplyWithNull") == 0) reply_with_null = pointer;

    return servers_get_api(name, pointer);
}

int RedisModule_OnLoad(void *context, void **arguments, int count) {
    void *module = dlopen(getenv("REDISLOCK_MODULE"), RTLD_NOW | RTLD_LOCAL);
    if (module == NULL) return 1;

    /* A context begins with the function that hands out the server's API. */
    GetApi *get_api = context;
    servers_get_api = *get_api;
    *get_api = watch_get_api;

    OnLoad on_load = (OnLoad)dlsym(module, "RedisModule_OnLoad");
    int status = on_load(context, arguments, count);
    *get_api = servers_get_api;
    if (reply_with_null == NULL) return 1;

    *reply_with_null = NULL;
    return status;
}

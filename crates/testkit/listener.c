/* Another module beside the one under test: when it hears an event of a key, it runs a command, as modules may.
 *
 *     loadmodule listener.so lock.released LOCK.ACQUIRE other B 60000
 *
 * LISTENER.REPLIES answers how often it was called, and how many of the commands were answered with an error.
 * LISTENER.CALL runs a command that is allowed to block, and answers the type of its reply.
 * LISTENER.THREAD runs the command of the loadmodule line on a new thread, which takes the server's global lock. */

#include <pthread.h>
#include <stddef.h>
#include <string.h>

typedef struct RedisModuleCtx Ctx;
typedef struct RedisModuleString String;
typedef struct RedisModuleCallReply Reply;

enum { OK = 0, ERR = 1, API_VERSION = 1, REPLY_ERROR = 1, EXPIRIES = 1 << 8, EVENTS_OF_MODULES = 1 << 13 };

static int (*Subscribe)(Ctx *, int, int (*)(Ctx *, int, const char *, String *));
static Reply *(*Call)(Ctx *, const char *, const char *, ...);
static int (*ReplyType)(Reply *);
static void (*FreeReply)(Reply *);
static String *(*CopyString)(Ctx *, const String *);
static const char *(*StringText)(const String *, size_t *);
static int (*AnswerArray)(Ctx *, long);
static int (*AnswerNumber)(Ctx *, long long);
static Ctx *(*NewContext)(void *);
static void (*Lock)(Ctx *), (*Unlock)(Ctx *), (*FreeContext)(Ctx *);

static String *event_name, *command[16];
static size_t words;
static long long calls, errors;

static void run_command(Ctx *ctx) {
    Reply *reply = Call(ctx, StringText(command[0], NULL), "!v", command + 1, words - 1);
    calls++;
    errors += !reply || ReplyType(reply) == REPLY_ERROR;
    if (reply) FreeReply(reply);
}

static int heard(Ctx *ctx, int type, const char *event, String *key) {
    (void)type, (void)key;
    if (strcmp(event, StringText(event_name, NULL)) == 0) run_command(ctx);
    return OK;
}

static void *run_under_lock(void *ctx) {
    Lock(ctx);
    run_command(ctx);
    Unlock(ctx);
    FreeContext(ctx);
    return NULL;
}

static int start_thread(Ctx *ctx, String **argv, int argc) {
    (void)argv, (void)argc;
    pthread_t thread;
    int error = pthread_create(&thread, NULL, run_under_lock, NewContext(NULL));

    if (!error) pthread_detach(thread);
    return AnswerNumber(ctx, error);
}

static int replies(Ctx *ctx, String **argv, int argc) {
    (void)argv, (void)argc;
    AnswerArray(ctx, 2);
    AnswerNumber(ctx, calls);
    return AnswerNumber(ctx, errors);
}

static int call_that_may_block(Ctx *ctx, String **argv, int argc) {
    Reply *reply = argc < 2 ? NULL : Call(ctx, StringText(argv[1], NULL), "!Kv", argv + 2, (size_t)argc - 2);
    int type = reply ? ReplyType(reply) : -1;

    if (reply) FreeReply(reply);
    return AnswerNumber(ctx, type);
}

int RedisModule_OnLoad(Ctx *ctx, String **argv, int argc) {
    int (*find)(const char *, void *) = (int (*)(const char *, void *))((void **)ctx)[0];
    void (*set_attributes)(Ctx *, const char *, int, int);
    int (*create_command)(Ctx *, const char *, int (*)(Ctx *, String **, int), const char *, int, int, int);
    struct { const char *name; void *pointer; } functions[] = {
        {"RedisModule_SetModuleAttribs", &set_attributes},
        {"RedisModule_CreateCommand", &create_command},
        {"RedisModule_SubscribeToKeyspaceEvents", &Subscribe},
        {"RedisModule_Call", &Call},
        {"RedisModule_CallReplyType", &ReplyType},
        {"RedisModule_FreeCallReply", &FreeReply},
        {"RedisModule_CreateStringFromString", &CopyString},
        {"RedisModule_StringPtrLen", &StringText},
        {"RedisModule_ReplyWithArray", &AnswerArray},
        {"RedisModule_ReplyWithLongLong", &AnswerNumber},
        {"RedisModule_GetThreadSafeContext", &NewContext},
        {"RedisModule_ThreadSafeContextLock", &Lock},
        {"RedisModule_ThreadSafeContextUnlock", &Unlock},
        {"RedisModule_FreeThreadSafeContext", &FreeContext},
    };
    for (size_t n = 0; n < sizeof functions / sizeof *functions; n++)
        if (find(functions[n].name, functions[n].pointer) != OK) return ERR;
    set_attributes(ctx, "listener", 1, API_VERSION);
    if (argc < 2 || argc > 16) return ERR;
    event_name = CopyString(NULL, argv[0]);
    for (words = 0; words + 1 < (size_t)argc; words++) command[words] = CopyString(NULL, argv[words + 1]);
    if (Subscribe(ctx, EVENTS_OF_MODULES | EXPIRIES, heard) != OK) return ERR;
    if (create_command(ctx, "listener.call", call_that_may_block, "write", 0, 0, 0) != OK) return ERR;
    if (create_command(ctx, "listener.thread", start_thread, "write", 0, 0, 0) != OK) return ERR;
    return create_command(ctx, "listener.replies", replies, "readonly", 0, 0, 0);
}

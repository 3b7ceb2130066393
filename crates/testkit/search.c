/* A stand-in for valkey-search, with an index on the prefix `order:`. Like that module, it blocks the client of each event
 * for such a key, whatever its type, except in transactions, scripts and replication. Only for Valkey 8.1 and later.
 *
 * FT.PAUSE keeps such clients blocked from now on. FT.RESUME unblocks them, and answers how many there were.
 * FT.SEARCH blocks its client in the same way, and answers 0 through a context of that client.
 * JSON.SET, BF.ADD and OTHERSET stand for the writes of further modules: they store their last argument as a string.
 * OTHERLEN stands for a read that would wait: it answers the length of a key, or an error if it is allowed to block. */

#include <stddef.h>
#include <string.h>

typedef struct RedisModuleCtx Ctx;
typedef struct RedisModuleString String;
typedef struct RedisModuleKey Key;
typedef struct RedisModuleBlockedClient Blocked;
typedef int (*Command)(Ctx *, String **, int);

enum { OK = 0, ERR = 1, API_VERSION = 1, READ = 1, WRITE = 2, MOST_HELD = 64 };
enum { IN_SCRIPT = 1, IN_MULTI = 2, REPLICATED = 1 << 12, LOADING = 1 << 13, DENY_BLOCKING = 1 << 21 };
enum { GENERIC = 1 << 2, HASHES = 1 << 6, EXPIRIES = 1 << 8, EVICTIONS = 1 << 9, EVENTS_OF_MODULES = 1 << 13 };

static void (*SetModuleAttribs)(Ctx *, const char *, int, int);
static int (*CreateCommand)(Ctx *, const char *, Command, const char *, int, int, int);
static int (*SubscribeToKeyspaceEvents)(Ctx *, int, int (*)(Ctx *, int, const char *, String *));
static int (*NotifyKeyspaceEvent)(Ctx *, int, const char *, String *);
static int (*GetContextFlags)(Ctx *);
static Blocked *(*BlockClient)(Ctx *, Command, Command, void *, long long);
static int (*UnblockClient)(Blocked *, void *);
static Ctx *(*GetThreadSafeContext)(Blocked *);
static void (*FreeThreadSafeContext)(Ctx *);
static const char *(*StringPtrLen)(const String *, size_t *);
static Key *(*OpenKey)(Ctx *, String *, int);
static int (*StringSet)(Key *, String *);
static size_t (*ValueLength)(Key *);
static void (*CloseKey)(Key *);
static int (*ReplyWithLongLong)(Ctx *, long long);
static int (*ReplyWithError)(Ctx *, const char *);
static int (*WrongArity)(Ctx *);

static const char PREFIX[] = "order:";

static Blocked *held[MOST_HELD];
static int held_count, is_paused;

static Blocked *block(Ctx *ctx) {
    if (GetContextFlags(ctx) & (IN_SCRIPT | IN_MULTI | REPLICATED | LOADING)) return NULL;

    return BlockClient(ctx, NULL, NULL, NULL, 0);
}

static void finish(Blocked *client) {
    if (is_paused && held_count < MOST_HELD) {
        held[held_count++] = client;
    } else {
        UnblockClient(client, NULL);
    }
}

static int changed(Ctx *ctx, int type, const char *event, String *key) {
    (void)type, (void)event;
    if (strncmp(StringPtrLen(key, NULL), PREFIX, strlen(PREFIX)) != 0) return OK;

    Blocked *client = block(ctx);
    if (client) finish(client);
    return OK;
}

static int pause_index(Ctx *ctx, String **argv, int argc) {
    (void)argv, (void)argc;
    is_paused = 1;
    return ReplyWithLongLong(ctx, held_count);
}

static int resume_index(Ctx *ctx, String **argv, int argc) {
    (void)argv, (void)argc;
    ReplyWithLongLong(ctx, held_count);

    is_paused = 0;
    while (held_count > 0) UnblockClient(held[--held_count], NULL);
    return OK;
}

static int search(Ctx *ctx, String **argv, int argc) {
    (void)argv, (void)argc;
    Blocked *client = block(ctx);
    if (!client) return ReplyWithLongLong(ctx, 0);

    Ctx *of_client = GetThreadSafeContext(client);
    ReplyWithLongLong(of_client, 0);
    FreeThreadSafeContext(of_client);

    finish(client);
    return OK;
}

static int store(Ctx *ctx, String **argv, int argc) {
    if (argc < 3) return WrongArity(ctx);

    Key *key = OpenKey(ctx, argv[1], WRITE);
    StringSet(key, argv[argc - 1]);
    CloseKey(key);

    NotifyKeyspaceEvent(ctx, EVENTS_OF_MODULES, "stored", argv[1]);
    return ReplyWithLongLong(ctx, 1);
}

static int length(Ctx *ctx, String **argv, int argc) {
    if (argc != 2) return WrongArity(ctx);
    if (!(GetContextFlags(ctx) & DENY_BLOCKING)) return ReplyWithError(ctx, "ERR this would wait");

    Key *key = OpenKey(ctx, argv[1], READ);
    ReplyWithLongLong(ctx, (long long)ValueLength(key));
    CloseKey(key);
    return OK;
}

#define FUNCTION(name) {"RedisModule_" #name, &name}

int RedisModule_OnLoad(Ctx *ctx, String **argv, int argc) {
    (void)argv, (void)argc;
    int (*find)(const char *, void *) = (int (*)(const char *, void *))((void **)ctx)[0];

    struct { const char *name; void *pointer; } functions[] = {
        FUNCTION(SetModuleAttribs), FUNCTION(CreateCommand), FUNCTION(SubscribeToKeyspaceEvents),
        FUNCTION(NotifyKeyspaceEvent), FUNCTION(GetContextFlags), FUNCTION(BlockClient), FUNCTION(UnblockClient),
        FUNCTION(GetThreadSafeContext), FUNCTION(FreeThreadSafeContext), FUNCTION(StringPtrLen), FUNCTION(OpenKey),
        FUNCTION(StringSet), FUNCTION(ValueLength), FUNCTION(CloseKey), FUNCTION(ReplyWithLongLong),
        FUNCTION(ReplyWithError), FUNCTION(WrongArity),
    };
    for (size_t n = 0; n < sizeof functions / sizeof *functions; n++)
        if (find(functions[n].name, functions[n].pointer) != OK) return ERR;

    SetModuleAttribs(ctx, "search", 1, API_VERSION);

    struct { const char *name; Command run; const char *flags; int key; } commands[] = {
        {"FT.PAUSE", pause_index, "deny-script", 0},
        {"FT.RESUME", resume_index, "deny-script", 0},
        {"FT.SEARCH", search, "readonly", 0},
        {"JSON.SET", store, "write", 1},
        {"BF.ADD", store, "write", 1},
        {"OTHERSET", store, "write", 1},
        {"OTHERLEN", length, "readonly", 1},
    };
    for (size_t n = 0; n < sizeof commands / sizeof *commands; n++) {
        int key = commands[n].key;
        if (CreateCommand(ctx, commands[n].name, commands[n].run, commands[n].flags, key, key, key) != OK) return ERR;
    }

    return SubscribeToKeyspaceEvents(ctx, GENERIC | HASHES | EXPIRIES | EVICTIONS | EVENTS_OF_MODULES, changed);
}

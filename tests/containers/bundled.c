/* A module that does nothing. It stands for those that come with redis:8. Like them, it refuses to load twice. */

int RedisModule_OnLoad(void *context) {
    int (*get_api)(const char *, void *) = *(void **)context;
    int (*is_name_busy)(const char *);
    void (*set_attributes)(void *, const char *, int, int);

    get_api("RedisModule_IsModuleNameBusy", &is_name_busy);
    get_api("RedisModule_SetModuleAttribs", &set_attributes);
    if (is_name_busy("bundled")) return 1;

    set_attributes(context, "bundled", 1, 1);
    return 0;
}

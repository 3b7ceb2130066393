CACHES = {
    "default": {
        "BACKEND": "django_redis.cache.RedisCache",
        "LOCATION": "redis://127.0.0.1:6379",
        "OPTIONS": {"REDIS_CLIENT_CLASS": "redislock.Redis"},
    }
}

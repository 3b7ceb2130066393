import redislock

client = redislock.Redis()
with client.lock("stock", timeout=10) as lock:
    print("fence", lock.fence)
    lock.guarded("DECR", "stock:apples")

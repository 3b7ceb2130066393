import redislock

client = redislock.Redis()
with client.lock("orders:42", timeout=10, shared=True):
    print("other readers may be here")

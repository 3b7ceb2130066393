import redis
import redislock

client = redis.Redis()
with client.lock("orders:42", timeout=10, lock_class=redislock.Lock):
    print("nobody else is here")

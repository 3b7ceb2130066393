import redislock

client = redislock.Redis()
with client.lock("printers", timeout=60, limit=2):
    print("one of two")

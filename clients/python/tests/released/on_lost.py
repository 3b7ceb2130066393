import threading
import redislock

stop = threading.Event()
client = redislock.Redis()
with client.lock("report", on_lost=stop.set) as lock:
    for page in range(3):
        if stop.is_set():
            break
        print("page", page)

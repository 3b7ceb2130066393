package redislock

import (
	"runtime"
	"testing"
	"time"
	"weak"

	"github.com/redis/go-redis/v9"
)

func TestTheStateOfAGoRedisClientIsCollectedWithIt(t *testing.T) {
	t.Parallel()

	client := redis.NewClient(&redis.Options{Addr: t.TempDir() + "/nobody"})
	state := weak.Make(nodeOf(client).nodeState)

	runtime.GC()
	if state.Value() == nil {
		t.Fatal("the state was collected before its client")
	}
	_ = client.Close()

	for end := time.Now().Add(time.Minute); state.Value() != nil; time.Sleep(100 * time.Millisecond) {
		if time.Now().After(end) {
			t.Fatal("the state outlives its client")
		}
		runtime.GC()
	}
}

package redislock

import (
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
)

func TestPipelinesGrowOnASlowServerAndStayShortWithDistantReplicas(t *testing.T) {
	const timeout = 2 * time.Second

	// lengthAfter starts with a single renewal, and returns the length of the tenth pipeline.
	lengthAfter := func(duration func(length int) time.Duration) (length int) {
		client := redis.NewClient(&redis.Options{Addr: t.TempDir() + "/nobody", ReadTimeout: timeout})
		defer func() { _ = client.Close() }()

		home := nodeOf(client)
		queue := &home.renewals

		length = 1
		for range 10 {
			queue.finish(home, length, duration(length))

			for range 1000 {
				queue.waiting = append(queue.waiting, &queuedRenewal{})
			}
			queue.starting = 1
			length = len(queue.take(home))
			queue.waiting = nil
		}

		return length
	}

	if length := lengthAfter(func(int) time.Duration { return 300 * time.Millisecond }); length != longestShare {
		t.Errorf("on a slow server, a pipeline has only %d renewals", length)
	}

	const roundTrip = 100 * time.Millisecond
	if length := lengthAfter(func(length int) time.Duration { return time.Duration(length) * roundTrip }); length != 10 {
		t.Errorf("with distant replicas, a pipeline has %d renewals, but 10 take half of the read timeout", length)
	}
}

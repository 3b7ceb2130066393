package redislock_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	"redislock"
)

func holdersOf(t *testing.T, client redislock.RedisClient, key string) []redislock.Holder {
	t.Helper()
	holders, err := redislock.New(client).Holders(background, key)
	ok(t, err)

	return holders
}

func TestHoldersHaveTheirLabelsAndComeOldestFirst(t *testing.T) {
	s, locker := setUp(t)
	equal(t, len(holdersOf(t, s, "shop:k")), 0)

	labels := []string{"Größe 7 / a b\nc", "", strings.Repeat("é", 128)}
	var locks []*redislock.Lock
	for _, label := range labels {
		locks = append(locks, obtain(t, locker, "shop:k", &redislock.Options{Shared: true, Label: label}))
	}

	for _, protocol := range []int{2, 3} {
		client := closing(t, redis.NewClient(&redis.Options{Addr: s.Options().Addr, Protocol: protocol}))
		client.AddHook(addPrefix)

		holders := holdersOf(t, client, "k")
		equal(t, len(holders), len(locks))

		for i, holder := range holders {
			host, _, _ := strings.Cut(locks[i].Token(), "/")
			equal(t, holder, redislock.Holder{
				Owner: locks[i].Token(), Label: labels[i], Host: host, PID: thisProcess,
				Fence: locks[i].Fence(), Age: holder.Age, TTL: holder.TTL, Shared: true,
			})
			equal(t, (holder.Age + holder.TTL).Round(time.Second), time.Hour)
			equal(t, holder.Age < holder.TTL, true)
			equal(t, locks[i].Metadata(), labels[i])
		}
	}

	_, err := locker.TakeOver(background, "shop:k", locks[0].Token(), time.Hour, &redislock.Options{Label: "another"})
	says(t, err, "takes no Label")
	says(t, errorOf(locker.Holders(background, "")), "the key is empty")
}

func TestHoldersOfOtherProgramsHaveNoHostProcessOrLabel(t *testing.T) {
	t.Parallel()
	s := startServer(t, fmt.Sprintln(strings.TrimSpace(withModule()), "foreign-locks yes"))

	fence, err := s.Do(background, "LOCK.ACQUIRE", "by hand", "alice in a/1/b/c", 3_600_000).Int64()
	ok(t, err)
	holder := holdersOf(t, s, "by hand")[0]
	equal(t, holder, redislock.Holder{Owner: "alice in a/1/b/c", Fence: fence, Age: holder.Age, TTL: holder.TTL})

	ok(t, s.Set(background, "foreign", "token", time.Hour).Err())
	holder = holdersOf(t, s, "foreign")[0]
	equal(t, holder, redislock.Holder{TTL: holder.TTL})
	equal(t, holder.TTL.Round(time.Hour), time.Hour)
}

package redislock

import (
	"testing"

	"github.com/redis/go-redis/v9"
)

func TestAnErrorFromAMailboxIsAnErrorOfTheServer(t *testing.T) {
	_, result := parseOutcome([]any{int64(1), "error", "WRONGTYPE the key holds a string"}, now())

	if !redis.HasErrorPrefix(result.err, "WRONGTYPE") || transient(result.err) {
		t.Fatalf("%#v does not count as the reply WRONGTYPE", result.err)
	}
}

package redislock

import (
	"strings"
	"testing"

	"github.com/redis/go-redis/v9"
)

func TestAnErrorFromAMailboxIsAnErrorOfTheServer(t *testing.T) {
	_, result := parseOutcome([]any{int64(1), "error", "WRONGTYPE the key holds a string"}, now())

	if !redis.HasErrorPrefix(result.err, "WRONGTYPE") || transient(result.err) {
		t.Fatalf("%#v does not count as the reply WRONGTYPE", result.err)
	}
}

func TestNoErrorFromAMailboxAsksForACommandThatThePackageSends(t *testing.T) {
	for code, advice := range map[string]string{
		"NOMAILBOX": "this server has no such mailbox for this user: create one with LOCK.NEXT NEW 0",
		"QUEUEFULL": "this mailbox has 9 unacknowledged outcomes: send LOCK.NEXT with the cursor of its last reply",
	} {
		_, result := parseOutcome([]any{int64(1), "error", code + " " + advice}, now())

		if strings.Contains(result.err.Error(), "LOCK.NEXT") || codeOf(result.err) != code || !IsTransient(result.err) {
			t.Errorf("got %q, want a transient %s without that advice", result.err, code)
		}
	}
}

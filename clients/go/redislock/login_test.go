package redislock_test

// Private connections are listeners of go-redis's StreamingCredentialsProvider.

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/redis/go-redis/v9"
	"github.com/redis/go-redis/v9/auth"
	"redislock"
)

func (r *rotation) subscribers() []auth.CredentialsListener {
	var listeners []auth.CredentialsListener
	for listener := range r.listeners.Range {
		listeners = append(listeners, listener.(auth.CredentialsListener))
	}

	return listeners
}

func (s *server) awaitPrivateLogin(t *testing.T, user string) {
	t.Helper()

	until(t, func() bool {
		for line := range strings.Lines(s.ClientList(background).Val()) {
			if strings.Contains(line, fmt.Sprintf("/%d/", thisProcess)) {
				return strings.Contains(line, " user="+user+" ")
			}
		}

		return false
	})
}

func TestASessionFollowsItsCredentialsThroughErrorsAndThenUnsubscribes(t *testing.T) {
	s, _ := setUp(t)
	addUser := func(user string) {
		ok(t, s.Do(background, "ACL", "SETUSER", user, "on", ">secret", "~*", "+@all").Err())
	}
	addUser("user0")

	provider := &rotation{}
	client := closing(t, redis.NewClient(&redis.Options{Addr: s.Options().Addr, StreamingCredentialsProvider: provider}))
	locker := redislock.New(client)
	lock := obtain(t, locker, "k", inSession)

	// The server does not know the new user yet, and the provider then fails. The session must keep trying that user.
	provider.rotate()
	for _, listener := range provider.subscribers() {
		listener.OnError(errors.New("the identity service is down"))
	}
	until(t, func() bool { return s.calls("auth") >= 3 })
	addUser("user1")
	s.awaitPrivateLogin(t, "user1")

	// A password without a name is that of the default user.
	s.setPassword(t, "secret")
	for _, listener := range provider.subscribers() {
		listener.OnNext(auth.NewBasicCredentials("", "secret"))
	}
	s.awaitPrivateLogin(t, "default")

	ok(t, lock.Release(background))
	ok(t, locker.Close())
	ok(t, client.Close())
	until(t, func() bool { return len(provider.subscribers()) == 0 })
}

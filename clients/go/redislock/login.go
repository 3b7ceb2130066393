package redislock

import (
	"context"
	"sync/atomic"

	"github.com/redis/go-redis/v9"
	"github.com/redis/go-redis/v9/auth"
)

// streamedLogin keeps a private connection logged in with the credentials of a StreamingCredentialsProvider. go-redis
// would do that itself, but it may replace the socket meanwhile, which ends all leases of a session.
type streamedLogin struct {
	provider auth.StreamingCredentialsProvider
	// alive ends the subscription.
	alive context.Context
	// unused has credentials that the connection has not logged in with yet.
	unused atomic.Pointer[auth.Credentials]
}

// subscribe returns the credentials for the first login.
func (s *streamedLogin) subscribe(context.Context) (username, password string, err error) {
	credentials, unsubscribe, err := s.provider.Subscribe(s)
	if err != nil {
		return "", "", err
	}

	if unsubscribe != nil {
		context.AfterFunc(s.alive, func() { _ = unsubscribe() })
	}

	username, password = credentials.BasicAuth()

	return username, password, nil
}

// OnNext implements auth.CredentialsListener.
func (s *streamedLogin) OnNext(credentials auth.Credentials) {
	s.unused.Store(&credentials)
}

// OnError implements auth.CredentialsListener. The connection keeps its login for as long as the server accepts it.
func (s *streamedLogin) OnError(error) {}

// renew logs in again if there are new credentials. After a failure, the next call tries again.
func (s *streamedLogin) renew(client *redis.Client) {
	credentials := s.unused.Load()
	if credentials == nil {
		return
	}

	username, password := (*credentials).BasicAuth()
	args := []any{"AUTH", username, password}
	if username == "" {
		args = []any{"AUTH", password}
	}

	if client.Do(s.alive, args...).Err() == nil {
		s.unused.CompareAndSwap(credentials, nil)
	}
}

package redislock

import (
	"context"
	"errors"
	"fmt"
	"reflect"

	"github.com/redis/go-redis/v9"
)

type processor interface {
	Process(context.Context, redis.Cmder) error
}

type server interface {
	processor
	Options() *redis.Options
}

type cluster interface {
	processor
	MasterForKey(context.Context, string) (*redis.Client, error)
	ReloadState(context.Context)
}

// link is the program's own client: of a server, or of a cluster.
type link struct{ client processor }

func linkOf(client RedisClient) (link, error) {
	if value := reflect.ValueOf(client); client == nil || value.Kind() == reflect.Pointer && value.IsNil() {
		return link{}, errors.New("redislock: the client is nil")
	}
	switch client.(type) {
	case server, cluster:
		return link{client.(processor)}, nil
	}
	return link{}, fmt.Errorf("redislock: the client is a %T, but must be a *redis.Client or a *redis.ClusterClient", client)
}

// sentOnce keeps go-redis from sending a command again. We must know of each lost reply.
type sentOnce struct{ *redis.Cmd }

func (sentOnce) NoRetry() bool { return true }

func (l link) send(ctx context.Context, cmd *redis.Cmd) {
	cmd.SetFirstKeyPos(1)
	err := l.client.Process(ctx, sentOnce{cmd})
	if nodes, ok := l.client.(cluster); ok && !answered(err) {
		// The node may be dead, and then it does not say who has its keys now.
		nodes.ReloadState(ctx)
	}
}

// home returns how to connect to the server that has the key.
func (l link) home(ctx context.Context, key string) (*redis.Options, error) {
	if single, ok := l.client.(server); ok {
		return single.Options(), nil
	}
	node, err := l.client.(cluster).MasterForKey(ctx, key)
	if err != nil {
		return nil, err
	}
	return node.Options(), nil
}

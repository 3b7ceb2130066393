package redislock

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"sync"
	"time"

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

// link is the program's own go-redis client. All commands that change a lock go through it, so they have its server,
// database, login and hooks.
type link struct {
	client processor
	// Either cluster or single is set.
	cluster cluster
	single  node
	// visited has each node of the cluster that was located, by its *nodeState.
	visited *sync.Map
	// schedule has the next renewal of each lock with AutoRefresh. It is nil in a link for other uses than a Client's.
	schedule *schedule
}

const (
	// deepestWrapping ends the search for a client in a struct that embeds itself.
	deepestWrapping = 8
	// idlePingTime limits the PING on an idle connection. The rest of the call's time is for a new connection.
	idlePingTime = 2 * time.Second
)

func linkOf(client RedisClient) (link, error) {
	if value := reflect.ValueOf(client); client == nil || value.Kind() == reflect.Pointer && value.IsNil() {
		return link{}, errors.New("redislock: the client is nil")
	}

	var l link
	if inner, found := unwrap[server](reflect.ValueOf(client), deepestWrapping); found {
		l = link{client: inner, single: nodeOf(inner)}
		l.schedule = &l.single.schedule
	} else if inner, found := unwrap[cluster](reflect.ValueOf(client), deepestWrapping); found {
		l = link{client: inner, cluster: inner, visited: &sync.Map{}, schedule: &schedule{}}
	} else {
		return link{}, fmt.Errorf("redislock: the client is a %T, but must be or embed a *redis.Client or a "+
			"*redis.ClusterClient", client)
	}

	// A wrapper may have its own Process, for example to count commands.
	if wrapper, ok := client.(processor); ok {
		l.client = wrapper
	}

	return l, nil
}

// unwrap returns the T that value is or embeds.
func unwrap[T any](value reflect.Value, depth int) (client T, found bool) {
	if value.Kind() == reflect.Interface {
		value = value.Elem()
	}

	target := reflect.Indirect(value)
	if !target.IsValid() || depth == 0 {
		return client, false
	}

	if value.CanInterface() {
		client, found = value.Interface().(T)
	}

	for i := 0; !found && target.Kind() == reflect.Struct && i < target.NumField(); i++ {
		if target.Type().Field(i).Anonymous {
			client, found = unwrap[T](target.Field(i), depth-1)
		}
	}

	return client, found
}

// clusterOptions is for a link to a cluster. A wrapper may hide the options, and then they count as the defaults.
func (l *link) clusterOptions() *redis.ClusterOptions {
	if client, ok := l.cluster.(interface{ Options() *redis.ClusterOptions }); ok {
		return client.Options()
	}

	return &redis.ClusterOptions{MaxRedirects: 3}
}

// failsFast says whether the program has told go-redis not to wait for a server. go-redis has turned each -1 into 0.
func (l *link) failsFast() bool {
	isShort := func(timeout time.Duration) bool { return timeout > 0 && timeout < time.Second }

	if l.cluster != nil {
		options := l.clusterOptions()

		return options.MaxRedirects == 0 || isShort(options.ReadTimeout) || isShort(options.DialTimeout)
	}

	options := l.single.client.Options()

	return options.MaxRetries == 0 || isShort(options.ReadTimeout) || isShort(options.DialTimeout)
}

func (l *link) idleConnections() int {
	if client, ok := l.client.(interface{ PoolStats() *redis.PoolStats }); ok {
		return int(client.PoolStats().IdleConns)
	}

	return 0
}

// sentOnce keeps go-redis from sending a command again. We must know of each lost reply.
type sentOnce struct{ *redis.Cmd }

func (sentOnce) NoRetry() bool { return true }

// If this does not compile, go-redis is older than 9.19. It would ignore NoRetry, and send a guarded write twice.
var _ = redis.Cmder.NoRetry

// process runs a command, and leaves the outcome in it.
func (l *link) process(ctx context.Context, cmd *redis.Cmd) {
	err := catchPanic(func() error { return l.client.Process(ctx, sentOnce{cmd}) })
	if err != nil {
		// A hook that refuses a command need not set its error.
		cmd.SetErr(err)
	}

	if !answered(err) {
		// The node may be dead, and then it does not say who has its keys now.
		l.reloadSlots()
	}
}

// probe returns an error if a connection to the key's server fails. Any reply is a success, so it needs no permission.
func (l *link) probe(ctx context.Context, key string) error {
	target := l

	if l.cluster != nil {
		// A cluster client would send PING to any node.
		primary, err := l.locate(ctx, key)
		if err != nil {
			return err
		}
		target = &link{client: primary.client, single: primary}
	}

	ping := &call{key: key, lane: holderLane, timeout: idlePingTime}
	err := ping.start(ctx, target, "PING").wait(ctx).err
	if answered(err) {
		return nil
	}
	l.reloadSlots()

	if timedOut(err) {
		target.useUpIdleConnections(ctx)
	}

	return err
}

// useUpIdleConnections sends a PING on all idle connections at once, so that the next command gets one that has
// answered, or a new one. A NAT may have dropped them all, and one after the other each would take idlePingTime.
func (l *link) useUpIdleConnections(ctx context.Context) {
	ctx = context.WithoutCancel(ctx)

	for range l.idleConnections() {
		go l.process(ctx, redis.NewCmd(ctx, "PING"))
	}
}

func (l *link) reloadSlots() {
	if l.cluster != nil {
		l.cluster.ReloadState(context.Background())
	}
}

// locate returns the server that has the key. It asks a cluster only if its client has no map of the slots yet.
func (l *link) locate(ctx context.Context, key string) (node, error) {
	if l.cluster == nil {
		return l.single, nil
	}

	var primary *redis.Client
	err := catchPanic(func() (err error) {
		primary, err = l.cluster.MasterForKey(ctx, key)
		return err
	})
	if err != nil {
		return node{}, err
	}

	return nodeOf(primary), nil
}

// isClosed says whether the program has closed its client.
func (l *link) isClosed(ctx context.Context, key string) bool {
	found, err := l.locate(ctx, key)
	if err != nil {
		return errors.Is(err, redis.ErrClosed)
	}

	return found.isClosed(ctx)
}

// home is locate for those who are going to use a private connection, which closeIdleConnections has to find.
func (l *link) home(ctx context.Context, key string) (node, error) {
	found, err := l.locate(ctx, key)
	if err == nil && l.cluster != nil {
		l.visited.Store(found.nodeState, nil)
	}

	return found, err
}

func (l *link) closeIdleConnections() {
	if l.single.nodeState != nil {
		l.single.closeIdleConnections()
	}

	if l.cluster != nil {
		for state := range l.visited.Range {
			state.(*nodeState).closeIdleConnections()
		}
	}
}

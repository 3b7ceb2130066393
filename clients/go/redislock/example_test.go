package redislock_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"time"

	"github.com/redis/go-redis/v9"
	"redislock"
)

// address is that of a server with the module, such as "127.0.0.1:6379". The tests start one.
var address string

// With renews the lock while the work runs, and releases it afterwards.
func ExampleClient_With() {
	ctx := context.Background()
	client := redis.NewClient(&redis.Options{Addr: address})
	defer client.Close()

	locker := redislock.New(client)
	defer locker.Close()

	options := &redislock.Options{Wait: 5 * time.Second}
	err := locker.With(ctx, "lock:order:42", options, func(ctx context.Context, lock *redislock.Lock) error {
		// Pass ctx to all that the work does: it ends when the lock is lost.
		fmt.Println("shipping under", lock.Key())
		return ctx.Err()
	})
	if err != nil {
		log.Fatal(err)
	}
	// Output: shipping under lock:order:42
}

// A scheduled job runs on one machine. The others skip it, but only if the server says that it is taken.
func ExampleClient_Obtain() {
	ctx := context.Background()
	client := redis.NewClient(&redis.Options{Addr: address})
	defer client.Close()

	locker := redislock.New(client)
	defer locker.Close()

	for _, machine := range []string{"web-1", "web-2"} {
		lock, err := locker.Obtain(ctx, "lock:job:report", time.Minute, nil)
		if errors.Is(err, redislock.ErrNotObtained) {
			fmt.Println(machine, "skips the report")
			continue
		}
		if err != nil {
			log.Fatal(err)
		}
		defer lock.Release(ctx)

		fmt.Println(machine, "writes the report")
	}
	// Output:
	// web-1 writes the report
	// web-2 skips the report
}

// Two transfers in opposite directions can't deadlock, since neither holds one account while it waits for the other.
func ExampleClient_ObtainMulti() {
	ctx := context.Background()
	client := redis.NewClient(&redis.Options{Addr: address})
	defer client.Close()

	locker := redislock.New(client)
	defer locker.Close()

	accounts := []string{"lock:account:1", "lock:account:2"}
	lock, err := locker.ObtainMulti(ctx, accounts, time.Minute, &redislock.Options{Wait: 5 * time.Second})
	if err != nil {
		log.Fatal(err)
	}
	defer lock.Release(ctx)

	fmt.Println(lock.Keys())
	// Output: [lock:account:1 lock:account:2]
}

// One process takes a lock, and sends its token to a worker, which continues it.
func ExampleClient_TakeOver() {
	ctx := context.Background()
	client := redis.NewClient(&redis.Options{Addr: address})
	defer client.Close()

	taken, err := redislock.Obtain(ctx, client, "lock:export:7", time.Minute, nil)
	if err != nil {
		log.Fatal(err)
	}

	worker := redislock.New(client)
	defer worker.Close()

	lock, err := worker.TakeOver(ctx, "lock:export:7", taken.Token(), time.Minute, &redislock.Options{AutoRefresh: true})
	if err != nil {
		log.Fatal(err)
	}
	defer lock.Release(ctx)

	fmt.Println("same fencing token:", lock.Fence() == taken.Fence())
	// Output: same fencing token: true
}

// Everybody can see who the leader is.
func ExampleClient_Holders() {
	ctx := context.Background()
	client := redis.NewClient(&redis.Options{Addr: address})
	defer client.Close()

	locker := redislock.New(client)
	defer locker.Close()

	lock, err := locker.Obtain(ctx, "lock:scheduler", time.Minute, &redislock.Options{Label: "scheduler 2"})
	if err != nil {
		log.Fatal(err)
	}
	defer lock.Release(ctx)

	holders, err := locker.Holders(ctx, "lock:scheduler")
	if err != nil {
		log.Fatal(err)
	}

	for _, holder := range holders {
		fmt.Println(holder.Label, "leads in this process:", holder.PID == os.Getpid())
	}
	// Output: scheduler 2 leads in this process: true
}

// A goroutine that works beside the holder ends with the lock, whether that is lost or released.
func ExampleLock_Done() {
	ctx := context.Background()
	client := redis.NewClient(&redis.Options{Addr: address})
	defer client.Close()

	lock, err := redislock.Obtain(ctx, client, "lock:leader", 30*time.Second, &redislock.Options{AutoRefresh: true})
	if err != nil {
		log.Fatal(err)
	}

	stopped := make(chan error)
	go func() {
		<-lock.Done()
		stopped <- lock.Err()
	}()

	if err := lock.Release(ctx); err != nil {
		log.Fatal(err)
	}

	fmt.Println(<-stopped)
	// Output: redislock: lock not held: it was released
}

// Limit makes the lock a semaphore.
func ExampleOptions_semaphore() {
	ctx := context.Background()
	client := redis.NewClient(&redis.Options{Addr: address})
	defer client.Close()

	for range 3 {
		permit, err := redislock.Obtain(ctx, client, "lock:printers", time.Minute, &redislock.Options{Limit: 2})
		if err == nil {
			defer permit.Release(ctx)
		}

		fmt.Println(err)
	}
	// Output:
	// <nil>
	// <nil>
	// redislock: not obtained
}

// OnEvent feeds metrics.
func ExampleNewWithConfig() {
	client := redis.NewClient(&redis.Options{Addr: address})
	defer client.Close()

	kinds := make(chan redislock.EventKind, 2)
	locker := redislock.NewWithConfig(client, redislock.Config{
		// A real program would also put event.Waited and event.Held into histograms.
		OnEvent: func(event redislock.Event) { kinds <- event.Kind },
	})
	defer locker.Close()

	work := func(context.Context, *redislock.Lock) error { return nil }
	err := locker.With(context.Background(), "lock:order:43", nil, work)
	if err != nil {
		log.Fatal(err)
	}

	fmt.Println(<-kinds, <-kinds)
	// Output: granted released
}

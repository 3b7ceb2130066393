// The contestants of `make bench-peers` that are written in Go: `locks alone|many|hot|hold NAME URL NUMBER`.
// contestants.py in the folder above describes the orders.
package main

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"slices"
	"strconv"
	"sync"
	"time"
)

// For how long a hot key is held.
const hotWork = time.Millisecond

// How many locks each of many workers takes in one batch.
const locksPerWorker = 20

func main() {
	// The contexts of real programs can be cancelled, and that costs time.
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()

	what, name, url := os.Args[1], os.Args[2], os.Args[3]
	number := must(strconv.Atoi(os.Args[4]))

	if what == "hold" {
		hold(ctx, holders[name](url), number)
		return
	}

	lock := contestants[name](url)

	switch what {
	case "alone":
		serve(func(count int, seconds float64) any { return alone(ctx, lock, count, seconds) })
	case "many":
		serve(func(count int, seconds float64) any { return many(ctx, lock, number, count, seconds) })
	case "hot":
		serve(func(_ int, seconds float64) any { return hot(ctx, lock, number, seconds) })
	default:
		panic("unknown: " + what)
	}
}

func serve(measure func(count int, seconds float64) any) {
	fmt.Println("[]")
	for count, seconds := 0, 0.0; ; {
		if _, err := fmt.Scanln(&count, &seconds); err != nil {
			os.Exit(0)
		}
		fmt.Printf("%s\n", must(json.Marshal(measure(count, seconds))))
	}
}

func micros(since time.Time) float64 { return time.Since(since).Seconds() * 1e6 }

func alone(ctx context.Context, lock acquire, count int, seconds float64) (pairs []float64) {
	for began := time.Now(); len(pairs) < count && time.Since(began).Seconds() < seconds; {
		start := time.Now()
		lock(ctx, sharedKey)()
		pairs = append(pairs, micros(start))
	}
	return pairs
}

// many lets each worker take a free lock of its own again and again, and returns the time per lock of each batch.
func many(ctx context.Context, lock acquire, workers, count int, seconds float64) (times []float64) {
	for began := time.Now(); len(times) < count && time.Since(began).Seconds() < seconds; {
		start := time.Now()

		var group sync.WaitGroup
		for worker := range workers {
			key := "free:" + strconv.Itoa(worker)
			group.Go(func() {
				for range locksPerWorker {
					lock(ctx, key)()
				}
			})
		}
		group.Wait()

		times = append(times, micros(start)/float64(workers*locksPerWorker))
	}
	return times
}

// hold takes so many locks, and answers each order with the number of those that it has not lost.
func hold(ctx context.Context, lock keep, count int) {
	takingTime := time.Duration(must(strconv.Atoi(cmp.Or(os.Getenv("TAKING_SECONDS"), "0")))) * time.Second
	pause := takingTime / time.Duration(count)
	began := time.Now()

	checks := make([]func() error, count)
	for number := range checks {
		time.Sleep(time.Until(began.Add(time.Duration(number) * pause)))
		checks[number] = lock(ctx, "held:"+strconv.Itoa(number))
	}

	serve(func(int, float64) any {
		held := 0
		for _, check := range checks {
			if check() == nil {
				held++
			}
		}

		return held
	})
}

// hot lets the workers contend for so many seconds, and returns how long each grant was waited for.
func hot(ctx context.Context, lock acquire, workers int, seconds float64) []float64 {
	end := time.Now().Add(time.Duration(seconds * float64(time.Second)))
	waits := make([][]float64, workers)

	var group sync.WaitGroup
	for worker := range workers {
		group.Go(func() {
			for time.Now().Before(end) {
				start := time.Now()
				release := lock(ctx, sharedKey)
				waited := min(time.Since(start), end.Sub(start))
				waits[worker] = append(waits[worker], waited.Seconds()*1e6)

				time.Sleep(hotWork)
				release()
			}
		})
	}
	group.Wait()

	return slices.Concat(waits...)
}

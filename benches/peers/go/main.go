// The contestants of `make bench-peers` that are written in Go: `locks alone|line|apart|hot NAME URL NUMBER`.
// contestants.py in the folder above describes the orders.
package main

import (
	"context"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"sync"
	"time"
)

const (
	// Who has released the lock comes back within this time, at any moment. Otherwise pollers would fall into step.
	comeBack = 100 * time.Millisecond
	// Each one works for so long with the lock, so that all others wait again.
	work = comeBack + step
	// The time between two looks, or two who arrive.
	step = 2 * time.Millisecond
	// For how long a hot key is held.
	hotWork = time.Millisecond
)

func main() {
	// The contexts of real programs can be cancelled, and that costs time.
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()

	connect := func() acquire { return contestants[os.Args[2]](os.Args[3]) }
	number := must(strconv.Atoi(os.Args[4]))

	switch what := os.Args[1]; what {
	case "alone":
		lock := connect()
		serve(func(count int, seconds float64) any { return alone(ctx, lock, count, seconds) })
	case "line":
		serve(lineUp(ctx, sync.OnceValue(connect), number).measure)
	case "apart":
		serve(lineUp(ctx, connect, number).measure)
	case "hot":
		lock := connect()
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
		lock(ctx)()
		pairs = append(pairs, micros(start))
	}
	return pairs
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
				release := lock(ctx)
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

// line is those who want one lock, and what was seen of them.
type line struct {
	mutex sync.Mutex
	// The numbers of the requests that wait, in the order in which they were made.
	waiting          []int
	requests, grants int
	runs             bool
	released         time.Time
	// How long each hand-off took, and which part of the queue was passed over.
	handOffs [][2]float64
}

func lineUp(ctx context.Context, connect func() acquire, waiters int) *line {
	l := &line{}
	for number := range waiters + 1 {
		lock := connect()
		go func() {
			for {
				l.turn(ctx, lock)
			}
		}()
		time.Sleep(step)
		l.until(func() bool { return l.grants == 1 && l.requests > number })
	}
	return l
}

// turn asks, works, releases, and returns some time after somebody else has the lock.
func (l *line) turn(ctx context.Context, lock acquire) {
	var request, grant int
	l.change(func() {
		l.requests++
		request, l.waiting = l.requests, append(l.waiting, l.requests)
	})
	release := lock(ctx)
	l.change(func() {
		taken, place := micros(l.released), slices.Index(l.waiting, request)
		l.handOffs = append(l.handOffs, [2]float64{taken, float64(place) / float64(len(l.waiting))})
		l.grants++
		grant, l.waiting = l.grants, slices.Delete(l.waiting, place, place+1)
	})
	time.Sleep(work)
	l.until(func() bool { l.released = time.Now(); return l.runs })
	release()
	l.until(func() bool { return l.grants > grant })
	time.Sleep(rand.N(comeBack - step))
}

func (l *line) measure(count int, seconds float64) (handOffs any) {
	start := time.Now()
	l.change(func() { l.handOffs, l.runs = [][2]float64{}, true })
	l.until(func() bool {
		// A few must be seen, though that takes longer; but not for ever.
		seen, taken := len(l.handOffs), time.Since(start).Seconds()
		return seen >= count || taken > seconds && seen >= count/8 || taken > 5*seconds
	})
	l.change(func() { handOffs, l.runs = l.handOffs, false })
	return handOffs
}

func (l *line) change(change func()) {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	change()
}

func (l *line) until(holds func() bool) {
	for done := false; ; time.Sleep(step) {
		if l.change(func() { done = holds() }); done {
			return
		}
	}
}

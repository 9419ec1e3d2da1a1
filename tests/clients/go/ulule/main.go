// ulule/limiter with workers on three servers: `limiter HOST:PORT …`.
package main

import (
	"context"
	"fmt"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/ulule/limiter/v3"
	store "github.com/ulule/limiter/v3/drivers/store/redis"
)

const (
	limit   = 600
	workers = 6
)

var (
	nodes          = os.Args[1:]
	passed, failed atomic.Int64
)

// Connects to the first server that answers, from number `first` on.
func connect(first int) *redis.Client {
	dial := func(ctx context.Context, _, _ string) (conn net.Conn, err error) {
		var dialer net.Dialer
		for at := range nodes {
			if conn, err = dialer.DialContext(ctx, "tcp", nodes[(first+at)%len(nodes)]); err == nil {
				return conn, nil
			}
		}
		return nil, err
	}
	return redis.NewClient(&redis.Options{Dialer: dial})
}

func work(instance *limiter.Limiter) {
	for refusals := 0; refusals < 5; time.Sleep(10 * time.Millisecond) {
		switch state, err := instance.Get(context.Background(), "user"); {
		case err != nil:
			fmt.Println("retry after", err)
			failed.Add(1)
			time.Sleep(50 * time.Millisecond)
		case state.Reached:
			refusals++
		default:
			passed.Add(1)
		}
	}
}

func isLeaderUp() bool {
	conn, err := net.Dial("tcp", nodes[0])
	return err == nil && conn.Close() == nil
}

func main() {
	var group sync.WaitGroup
	for at := range workers {
		counts, err := store.NewStore(connect(at))
		if err != nil {
			panic(err)
		}
		group.Go(func() { work(limiter.New(counts, limiter.Rate{Period: time.Hour, Limit: limit})) })
	}
	for passed.Load() < limit/10 {
		time.Sleep(time.Millisecond)
	}
	fmt.Println("kill")
	for isLeaderUp() {
		time.Sleep(time.Millisecond)
	}
	before := passed.Load()
	group.Wait()
	if before >= limit {
		panic("the leader was killed too late")
	}
	// A request without a reply may have counted, also one that go-redis has repeated by itself.
	if passed.Load() < limit-failed.Load()-workers || limit < passed.Load() {
		panic(fmt.Sprintf("%d passed, %d failed", passed.Load(), failed.Load()))
	}
	fmt.Printf("%d passed a limit of %d, %d of them before the kill\n", passed.Load(), limit, before)
}

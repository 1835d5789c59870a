package main

import (
	"context"
	"sync"
	"time"

	"github.com/go-redsync/redsync/v4"
	"github.com/go-redsync/redsync/v4/redis/goredis/v9"
	"github.com/redis/go-redis/v9"
)

// Checks exclusion, extension and expiry.
func runRedsync(address string) {
	ctx := context.Background()
	client := redis.NewClient(&redis.Options{Addr: address})
	locks := redsync.New(goredis.NewPool(client))

	succeed(client.Set(ctx, "count", 0, 0).Err())
	var group sync.WaitGroup
	for range 4 {
		group.Go(func() {
			for range 10 {
				mutex := locks.NewMutex("lock")
				succeed(mutex.Lock())
				succeed(client.Set(ctx, "count", must(client.Get(ctx, "count").Int())+1, 0).Err())
				check(must(mutex.Unlock()), "the holder cannot unlock")
			}
		})
	}
	group.Wait()
	check(must(client.Get(ctx, "count").Int()) == 40, "an increment is lost")

	first, second := locks.NewMutex("lock", redsync.WithExpiry(4*time.Second)), locks.NewMutex("lock")
	succeed(first.Lock())
	check(second.TryLock() != nil, "the lock has two holders")
	check(must(first.Extend()), "the holder cannot extend the lock")
	waitUntil("the lock expires", func() bool { return second.TryLock() == nil })
	isReleased, _ := first.Unlock()
	check(!isReleased, "a former holder has released the lock")
	check(must(second.Unlock()), "the holder cannot unlock")
}

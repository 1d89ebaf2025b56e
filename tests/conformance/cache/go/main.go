// go-redis in Sentinel's mode and in cluster mode: see ../test_failover.py.
package main

import (
	"bufio"
	"context"
	"fmt"
	"os"
	"sync/atomic"
	"time"

	"github.com/redis/go-redis/v9"
)

func main() {
	mode, addresses := os.Args[1], os.Args[2:]
	var client redis.UniversalClient
	if mode == "cluster" {
		client = redis.NewClusterClient(&redis.ClusterOptions{Addrs: addresses})
	} else {
		client = redis.NewFailoverClient(&redis.FailoverOptions{MasterName: "mymaster", SentinelAddrs: addresses})
	}
	var isOver atomic.Bool
	go func() {
		bufio.NewReader(os.Stdin).ReadString('\n')
		isOver.Store(true)
	}()
	ctx, written := context.Background(), []int{}
	key := func(number int) string { return fmt.Sprintf("%s-go-redis-%d", mode, number) }
	for number := 0; ; number++ {
		// Nobody is told that a key is stored when there is an error.
		if client.Set(ctx, key(number), number, 0).Err() == nil {
			written = append(written, number)
			if isOver.Load() {
				break
			}
		}
		if number == 20 {
			fmt.Println("writes")
		}
		time.Sleep(10 * time.Millisecond)
	}
	lost := 0
	for _, number := range written {
		found, err := client.Get(ctx, key(number)).Int()
		// It asks a dead master until its map of the slots is ten seconds old.
		for err != nil && err != redis.Nil {
			time.Sleep(10 * time.Millisecond)
			found, err = client.Get(ctx, key(number)).Int()
		}
		if err != nil || found != number {
			lost++
		}
	}
	fmt.Printf("{\"written\": %d, \"lost\": %d}\n", len(written), lost)
}

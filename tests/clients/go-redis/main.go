// The steps of the client matrix in go-redis. `tests/e2e/matrix.py` says what each step does.
package main

import (
	"bufio"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/redis/go-redis/v9"
)

var ctx = context.Background()

type steps struct{ client redis.UniversalClient }

func connect(mode, addresses, database string) (redis.UniversalClient, error) {
	nodes := strings.Split(addresses, ",")
	authority, err := authority()
	if err != nil {
		return nil, err
	}
	user, password := os.Getenv("REDIS_USER"), os.Getenv("REDIS_PASSWORD")
	if mode == "cluster" {
		// Unless told, the library asks for the masters every 10 or 60 s, and not when one of them is gone.
		options := &redis.ClusterOptions{Addrs: nodes, ClusterStateReloadInterval: 2 * time.Second,
			TLSConfig: authority, Username: user, Password: password}
		return redis.NewClusterClient(options), nil
	}
	number, err := strconv.Atoi(database)
	if mode == "sentinel" || mode == "replica" {
		return redis.NewFailoverClient(&redis.FailoverOptions{MasterName: "mymaster", SentinelAddrs: nodes, DB: number,
			ReplicaOnly: mode == "replica", TLSConfig: authority, Password: password,
			SentinelPassword: os.Getenv("SENTINEL_PASSWORD")}), err
	}
	return redis.NewClient(&redis.Options{Addr: nodes[0], DB: number, ClientName: "matrix",
		TLSConfig: authority, Username: user, Password: password}), err
}

func authority() (*tls.Config, error) {
	file := os.Getenv("REDIS_CA")
	if file == "" {
		return nil, nil
	}
	text, err := os.ReadFile(file)
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(text)
	return &tls.Config{RootCAs: roots}, err
}

func (s steps) run(name string, words []any) (any, error) {
	key, _ := words[0].(string)
	switch name {
	case "name":
		return s.client.ClientGetName(ctx).Result()
	case "put":
		ttl := time.Duration(number(words[2])) * time.Millisecond
		return nil, s.client.Set(ctx, key, words[1], ttl).Err()
	case "get":
		return s.get(key)
	case "ttl":
		left, err := s.client.PTTL(ctx, key).Result()
		return left.Milliseconds(), err
	case "binary":
		return s.binary(key, words[1].(string))
	case "incr":
		return s.client.Incr(ctx, key).Result()
	case "scan":
		return s.scan(int64(number(words[0])))
	case "pipeline":
		return s.pipeline(keys(key, number(words[1])))
	case "multi":
		return s.multi(key)
	case "watch":
		return nil, s.client.Watch(ctx, func(*redis.Tx) error { return nil }, key)
	case "round":
		return nil, s.round(keys(key, number(words[1])), words[2].(string))
	}
	return nil, fmt.Errorf("no step %s", name)
}

func (s steps) get(key string) (any, error) {
	value, err := s.client.Get(ctx, key).Result()
	if errors.Is(err, redis.Nil) {
		return nil, nil
	}
	return value, err
}

func (s steps) binary(key, digits string) (any, error) {
	value, err := hex.DecodeString(digits)
	if err != nil {
		return nil, err
	}
	if err := s.client.Set(ctx, key, value, 0).Err(); err != nil {
		return nil, err
	}
	found, err := s.client.Get(ctx, key).Bytes()
	return hex.EncodeToString(found), err
}

func (s steps) scan(count int64) (any, error) {
	found, lock := []string{}, sync.Mutex{}
	walk := func(ctx context.Context, node *redis.Client) error {
		pages := node.Scan(ctx, 0, "*", count).Iterator()
		for pages.Next(ctx) {
			lock.Lock()
			found = append(found, pages.Val())
			lock.Unlock()
		}
		return pages.Err()
	}
	if cluster, is := s.client.(*redis.ClusterClient); is {
		err := cluster.ForEachMaster(ctx, walk)
		return found, err
	}
	err := walk(ctx, s.client.(*redis.Client))
	return found, err
}

func (s steps) pipeline(keys []string) (any, error) {
	replies, err := s.client.Pipelined(ctx, func(pipe redis.Pipeliner) error {
		for index, key := range keys {
			pipe.Set(ctx, key, index, 0)
		}
		for _, key := range keys {
			pipe.Get(ctx, key)
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	values := make([]int, len(keys))
	for index, reply := range replies[len(keys):] {
		if values[index], err = reply.(*redis.StringCmd).Int(); err != nil {
			return nil, err
		}
	}
	return values, nil
}

func (s steps) multi(key string) (any, error) {
	var number *redis.IntCmd
	var value *redis.StringCmd
	_, err := s.client.TxPipelined(ctx, func(pipe redis.Pipeliner) error {
		pipe.Set(ctx, key, 1, 0)
		number, value = pipe.Incr(ctx, key), pipe.Get(ctx, key)
		return nil
	})
	return []any{number.Val(), value.Val()}, err
}

func (s steps) round(keys []string, value string) error {
	for _, key := range keys {
		if err := s.client.Set(ctx, key, value, 0).Err(); err != nil {
			return err
		}
		found, err := s.get(key)
		if err != nil {
			return err
		}
		if found != value {
			return fmt.Errorf("%s is %v", key, found)
		}
	}
	return nil
}

func keys(prefix string, count int) []string {
	keys := make([]string, count)
	for index := range keys {
		keys[index] = fmt.Sprintf("%s:%d", prefix, index)
	}
	return keys
}

// JSON has one kind of number.
func number(word any) int { return int(word.(float64)) }

func main() {
	client, err := connect(os.Args[1], os.Args[2], os.Args[3])
	if err != nil {
		panic(err)
	}
	input, output := bufio.NewScanner(os.Stdin), json.NewEncoder(os.Stdout)
	for input.Scan() {
		var words []any
		if err := json.Unmarshal(input.Bytes(), &words); err != nil {
			panic(err)
		}
		// Every step has a word beside its name.
		answer := map[string]any{}
		if found, err := (steps{client}).run(words[0].(string), append(words[1:], nil)); err != nil {
			answer["error"] = err.Error()
		} else {
			answer["ok"] = found
		}
		if err := output.Encode(answer); err != nil {
			panic(err)
		}
	}
}

// The steps `put` and `get` in rueidis. `tests/e2e/matrix.py` says what each step does.
package main

import (
	"bufio"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"fmt"
	"os"
	"strings"

	"github.com/redis/rueidis"
)

func connect(mode, addresses string) (rueidis.Client, error) {
	var secure *tls.Config
	if file := os.Getenv("REDIS_CA"); file != "" {
		text, err := os.ReadFile(file)
		if err != nil {
			return nil, err
		}
		secure = &tls.Config{RootCAs: x509.NewCertPool()}
		secure.RootCAs.AppendCertsFromPEM(text)
	}
	return rueidis.NewClient(rueidis.ClientOption{
		InitAddress: strings.Split(addresses, ","),
		Password:    os.Getenv("REDIS_PASSWORD"),
		TLSConfig:   secure,
		ReplicaOnly: mode == "replica",
		Sentinel:    rueidis.SentinelOption{MasterSet: "mymaster", Password: os.Getenv("SENTINEL_PASSWORD"), TLSConfig: secure},
	})
}

func run(client rueidis.Client, words []any) (any, error) {
	ctx, key := context.Background(), words[1].(string)
	switch words[0] {
	case "put":
		return nil, client.Do(ctx, client.B().Set().Key(key).Value(words[2].(string)).Build()).Error()
	case "get":
		value, err := client.Do(ctx, client.B().Get().Key(key).Build()).ToString()
		if rueidis.IsRedisNil(err) {
			return nil, nil
		}
		return value, err
	}
	return nil, fmt.Errorf("no step %s", words[0])
}

func main() {
	client, err := connect(os.Args[1], os.Args[2])
	if err != nil {
		panic(err)
	}
	input, output := bufio.NewScanner(os.Stdin), json.NewEncoder(os.Stdout)
	for input.Scan() {
		var words []any
		if err := json.Unmarshal(input.Bytes(), &words); err != nil {
			panic(err)
		}
		answer := map[string]any{}
		if found, err := run(client, words); err != nil {
			answer["error"] = err.Error()
		} else {
			answer["ok"] = found
		}
		if err := output.Encode(answer); err != nil {
			panic(err)
		}
	}
}

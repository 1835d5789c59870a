// Runs the workload of asynq or of redsync. `tests/e2e/applications.py` describes the variables.
package main

import (
	"log"
	"os"
	"time"
)

const patience = 90 * time.Second

func main() {
	workloads := map[string]func(address string){"asynq": runAsynq, "redsync": runRedsync}
	workloads[os.Args[1]]("127.0.0.1:" + os.Getenv("APP_PORT"))
}

func check(isSo bool, format string, arguments ...any) {
	if !isSo {
		log.Panicf(format, arguments...)
	}
}

func succeed(err error) {
	check(err == nil, "%v", err)
}

func must[T any](value T, err error) T {
	succeed(err)
	return value
}

func waitUntil(condition string, isSo func() bool) {
	for deadline := time.Now().Add(patience); !isSo(); time.Sleep(200 * time.Millisecond) {
		check(time.Now().Before(deadline), "waited in vain until %s", condition)
	}
}

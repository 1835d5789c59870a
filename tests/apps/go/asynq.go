package main

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"time"

	"github.com/hibiken/asynq"
)

const (
	jobs  = 50
	delay = 2 * time.Second
)

func isDelayed(number int) bool { return number%10 == 1 }
func failsOnce(number int) bool { return number%10 == 2 }

func square(ctx context.Context, task *asynq.Task) error {
	number := must(strconv.Atoi(string(task.Payload())))
	if retries, _ := asynq.GetRetryCount(ctx); failsOnce(number) && retries == 0 {
		return errors.New("the first attempt fails")
	}
	_, err := fmt.Fprint(task.ResultWriter(), number*number)
	return err
}

// Checks tasks with results, the schedule, retries, unique tasks and the inspector.
func runAsynq(address string) {
	connection := asynq.RedisClientOpt{Addr: address}
	client, inspector := asynq.NewClient(connection), asynq.NewInspector(connection)
	soon := func(int, error, *asynq.Task) time.Duration { return time.Second }
	server := asynq.NewServer(connection, asynq.Config{RetryDelayFunc: soon})
	succeed(server.Start(asynq.HandlerFunc(square)))
	defer server.Shutdown()

	var enqueued []*asynq.TaskInfo
	for number := range jobs {
		options := []asynq.Option{asynq.Retention(time.Hour)}
		if isDelayed(number) {
			options = append(options, asynq.ProcessIn(delay))
		}
		enqueued = append(enqueued, must(client.Enqueue(asynq.NewTask("square", fmt.Append(nil, number)), options...)))
	}
	waitUntil("all tasks are completed", func() bool { return must(inspector.GetQueueInfo("default")).Completed == jobs })
	for number, sent := range enqueued {
		task := must(inspector.GetTaskInfo("default", sent.ID))
		check(string(task.Result) == strconv.Itoa(number*number), "task %d has the result %q", number, task.Result)
		check((task.Retried == 1) == failsOnce(number), "task %d has %d retries", number, task.Retried)
		check(task.CompletedAt.Unix() >= sent.NextProcessAt.Unix(), "task %d ran early", number)
	}
	queue := must(inspector.GetQueueInfo("default"))
	check(queue.ProcessedTotal == jobs+5 && queue.FailedTotal == 5 && queue.Size == jobs, "the queue is %+v", queue)
	check(len(must(inspector.Servers())) == 1, "the inspector does not list the server")

	unique := asynq.NewTask("square", []byte("7"), asynq.Unique(time.Hour), asynq.ProcessIn(time.Hour))
	must(client.Enqueue(unique))
	_, err := client.Enqueue(unique)
	check(errors.Is(err, asynq.ErrDuplicateTask), "a duplicate gives %v", err)
	check(must(inspector.DeleteAllCompletedTasks("default")) == jobs, "some completed tasks remain")
}

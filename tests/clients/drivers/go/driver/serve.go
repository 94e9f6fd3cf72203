package main

import (
	"context"
	"encoding/base64"
	"fmt"
	"os"
	"os/signal"
	"strconv"
	"syscall"
	"time"

	"rmb-peer/rmb"
)

func serve() error {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	lease, _ := time.ParseDuration(os.Getenv("LEASE_SECONDS") + "s")
	concurrency, _ := strconv.Atoi(os.Getenv("CONCURRENCY"))
	return rmb.Serve(ctx, "work", work, &rmb.ServeOptions{Lease: lease, Concurrency: concurrency})
}

func work(ctx context.Context, request *rmb.Request) (any, error) {
	var job struct {
		ID, Value any
		Do, Until string
	}
	if err := request.Decode(&job); err != nil {
		return nil, err
	}
	fmt.Println("job", job.ID)
	if job.Until != "" {
		awaitFile(job.Until)
	}
	switch job.Do {
	case "json":
		return &job.Value, ctx.Err() // a graceful stop must not cancel the context
	case "text":
		return rmb.Text(job.Value.(string)), nil
	case "bytes":
		return base64.StdEncoding.DecodeString(job.Value.(string))
	case "empty":
		return nil, nil
	case "unencodable":
		return func() {}, nil
	case "caller":
		return request.Caller, nil
	case "fail":
		return nil, fmt.Errorf("wrapped: %w", &rmb.ServiceError{Code: 422, Message: job.Value.(string)})
	case "retry":
		if request.Attempt == 1 {
			return nil, &rmb.RetryLater{Reason: "not yet", Delay: duration(job.Value.(float64))}
		}
		return request.Attempt, nil
	}
	panic(fmt.Sprint("crash: ", job.Value))
}

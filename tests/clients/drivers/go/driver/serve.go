package main

import (
	"context"
	"encoding/base64"
	"errors"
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
	concurrency, _ := strconv.Atoi(os.Getenv("CONCURRENCY"))
	return rmb.Serve(ctx, "work", work, &rmb.ServeOptions{
		Lease:         setting("LEASE_SECONDS"),
		Timeout:       setting("TIMEOUT_SECONDS"),
		StopGrace:     setting("GRACE_SECONDS"),
		Concurrency:   concurrency,
		RetryOn:       func(err error) bool { return errors.Is(err, errFlaky) },
		MaxAttempts:   2,
		RetryTimeouts: os.Getenv("RETRY_TIMEOUTS") != "",
	})
}

var errFlaky = errors.New("flaky")

func setting(name string) time.Duration {
	seconds, _ := time.ParseDuration(os.Getenv(name) + "s")
	return seconds
}

func textOfFile(request *rmb.Request) string {
	if request.File == "" {
		return "none"
	}
	content, _ := os.ReadFile(request.File)
	return string(content)
}

func work(ctx context.Context, request *rmb.Request) (any, error) {
	var job struct {
		ID, Value any
		Do, Until string
		Release   string
		Block     float64
		Code      int64
	}
	job.Code = 422
	if err := request.Decode(&job); err != nil {
		return nil, err
	}
	fmt.Println("job", job.ID)
	if job.Until != "" {
		awaitFile(job.Until)
	}
	time.Sleep(duration(job.Block))
	switch job.Do {
	case "deadline":
		return request.Deadline.Unix(), nil
	case "file":
		fmt.Println("file", job.ID, textOfFile(request))
		return nil, nil
	case "trace":
		if request.Traceparent == "" {
			return nil, nil
		}
		return request.Traceparent, nil
	case "signal":
		<-request.Context().Done()
		if ctx.Err() == nil { // without a Timeout, it must not end
			fmt.Println("stopped", job.ID)
		}
		return nil, request.Context().Err()
	case "overrun":
		<-ctx.Done()
		fmt.Println("late", job.ID)
		awaitFile(job.Release)
		if job.Value == nil {
			return nil, ctx.Err()
		}
		return job.Value, nil
	case "hang":
		select {}
	case "flaky":
		if float64(request.Attempt) < job.Value.(float64) {
			return nil, fmt.Errorf("wrapped: %w", errFlaky)
		}
		return request.Attempt, nil
	case "value":
		return value(job.Value.(string)), nil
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
	case "source":
		return request.Source, nil
	case "fail":
		return nil, fmt.Errorf("wrapped: %w", &rmb.ServiceError{Code: job.Code, Message: job.Value.(string)})
	case "retry":
		if request.Attempt == 1 {
			return nil, &rmb.RetryLater{Reason: "not yet", Delay: duration(job.Value.(float64))}
		}
		return request.Attempt, nil
	}
	panic(fmt.Sprint("crash: ", job.Value))
}

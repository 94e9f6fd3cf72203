// Prints what the handlers and the callers of a Fake see.
package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	"rmb-peer/rmb"
)

func show(_ context.Context, request *rmb.Request) (any, error) {
	left := time.Until(request.Deadline).Round(30 * time.Second)
	fmt.Printf("key=%q trace=%q left=%v\n", request.Key, request.Traceparent, left)
	return nil, nil
}

func report(what string, err, cause error) {
	failure := &rmb.Error{}
	errors.As(err, &failure)
	fmt.Printf("%s: %d ran=%v cause=%v\n", what, failure.Code, failure.MayHaveRun, errors.Is(err, cause))
}

func main() {
	ctx := context.Background()
	cancellable, cancel := context.WithCancel(ctx)
	fake := rmb.Fake{"show": show, "wait": func(_ context.Context, request *rmb.Request) (any, error) {
		cancel()
		<-request.Context().Done()
		return nil, request.Context().Err()
	}}
	fake.Send(ctx, "office", "show", nil, &rmb.SendOptions{Key: "order-17", Traceparent: "t"})
	fake.Send(ctx, "office", "show", nil, &rmb.SendOptions{Keep: time.Hour})
	fake.Call(ctx, "office", "show", nil, &rmb.CallOptions{Traceparent: "t"})
	fake.CallMany(ctx, []string{"office"}, "show", nil, &rmb.CallOptions{Timeout: time.Minute})

	_, meanwhile := fake.Call(cancellable, "office", "wait", nil, nil)
	_, err := fake.Send(cancellable, "office", "show", nil, nil)
	report("cancelled before", err, context.Canceled)
	expired, release := context.WithTimeout(ctx, 0)
	defer release()
	_, err = fake.Call(expired, "office", "show", nil, nil)
	report("expired before", err, context.DeadlineExceeded)
	report("cancelled meanwhile", meanwhile, context.Canceled)
	expiring, release := context.WithTimeout(ctx, time.Second)
	defer release()
	_, err = fake.Call(expiring, "office", "wait", nil, nil)
	report("expired meanwhile", err, context.DeadlineExceeded)

	sending, leave := context.WithCancel(ctx)
	var uid string
	fake["outlive"] = func(ctx context.Context, request *rmb.Request) (any, error) {
		leave()
		uid = request.UID
		_, isLimited := request.Context().Deadline()
		fmt.Printf("signal=%v limited=%v endless=%v\n", request.Context().Err(), isLimited, ctx.Done() == nil)
		return nil, nil
	}
	receipt, err := fake.Send(sending, "office", "outlive", nil, nil)
	fmt.Println(err, receipt.UID == uid, uid != "")
	fake.Call(ctx, "office", "outlive", nil, nil)
}

package rmb

import (
	"context"
	"time"
)

// stopTimeout is how long a stopping worker tries to deliver a response.
const stopTimeout = 20 * time.Second

// slot handles one request at a time, which stays in its lease list until it has a response.
type slot struct {
	*worker
	lease []string // the one key of each step
}

func (s slot) run(running context.Context) error {
	for running.Err() == nil {
		entry := s.await(running)
		for entry != "" {
			next, isDelivered := s.process(running, entry)
			if !isDelivered {
				return &Error{codeUnavailable, "stopped before Redis confirmed a response: the request may run again", true, nil}
			}
			entry = next
		}
	}
	return nil
}

// await returns the next request, or "" if the worker stops.
func (s slot) await(running context.Context) string {
	s.idle.Lock()
	defer s.idle.Unlock()
	for {
		entry := s.take(running, s.waits)
		if entry != "" || running.Err() != nil {
			return entry
		}
		_, err := s.waits.do(running, "BRPOPLPUSH", "msgbus."+s.command, s.lease[0], blockSeconds)
		if err != nil { // a full Redis rejects the wait; take reports other errors
			pause(running, shortPause)
		}
	}
}

// take returns a request that is in the lease or in the command's list, or "".
func (s slot) take(running context.Context, via *link) (entry string) {
	s.repeat(running, func() error {
		s.busy.Add(1) // a download can take longer than the lease
		defer s.busy.Add(-1)
		entries, err := via.step(running, s.lease, "work", seconds(s.Lease), true).StringSlice()
		if err == nil {
			entry = entries[0]
		}
		return err
	})
	return entry
}

// process runs the handler, delivers its response, and returns the next request, or "".
func (s slot) process(running context.Context, entry string) (next string, isDelivered bool) {
	s.busy.Add(1)
	defer s.busy.Add(-1)
	response, retry := s.handle(withoutCancel{running}, entry)
	ctx, cancel := endAfter(context.Background(), running, stopTimeout)
	defer cancel()
	if retry != nil && retry.Delay > 0 {
		return s.settle(ctx, running, "retry", entry, response, retry.Delay.Seconds())
	}
	if retry != nil {
		return s.settle(ctx, running, "retry", entry, response)
	}
	var replies []any
	hasReplied := s.repeat(ctx, func() (err error) {
		takesNext := running.Err() == nil
		replies, err = s.finishes.step(ctx, s.lease, "work", seconds(s.Lease), takesNext, digest(entry), response).Slice()
		return err
	})
	if !hasReplied {
		return "", false
	}
	if next, wasHeld := replies[0].(string); wasHeld {
		return next, true
	}
	return s.settle(ctx, running, "finish", entry, response)
}

// settle runs a step that ends a request. It then takes: after a lost reply, the lease may hold the next request.
func (s slot) settle(ctx, running context.Context, step ...any) (next string, isDelivered bool) {
	isDelivered = s.repeat(ctx, func() error { return s.finishes.step(ctx, s.lease, step...).Err() })
	return s.take(running, s.finishes), isDelivered
}

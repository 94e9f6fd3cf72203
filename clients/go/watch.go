package rmb

import (
	"context"
	"fmt"
	"time"
)

// keepWatching renews the lease, and signals the handlers of cancelled requests. It reports an outage once.
func (w *worker) keepWatching(ctx context.Context, leases []string) {
	interval := time.Second
	if w.Lease < 3*interval {
		interval = w.Lease / 3
	}
	hasFailed := false
	compared := time.Now()
	for pause(ctx, interval) {
		if time.Since(compared) > time.Minute {
			w.compareClocks(ctx, leases)
			compared = time.Now()
		}
		if w.busy.Load() == 0 {
			continue
		}
		err := w.watch(ctx, leases)
		if err != nil && !hasFailed && ctx.Err() == nil {
			w.OnError(fmt.Errorf("cannot renew the lease, trying again: %w", err))
		}
		hasFailed = err != nil
	}
}

func (w *worker) watch(ctx context.Context, leases []string) error {
	var held []string
	var jobs []*job
	step := []any{"watch", seconds(w.Lease)}
	w.jobs.Range(func(lease, running any) bool {
		one := running.(*job)
		held = append(held, lease.(string))
		jobs = append(jobs, one)
		step = append(step, one.Source, one.UID, one.late())
		return true
	})
	if jobs == nil {
		return w.renew(ctx, leases)
	}
	reply, err := w.renewals.step(ctx, held, step...).Result()
	cancelled, _ := reply.([]any)
	for index, isCancelled := range cancelled {
		if isCancelled == int64(1) {
			jobs[index].cancel()
		}
	}
	return err
}

// compareClocks measures how far the clocks differ, since deadlines are by the gateway's. A failure changes nothing.
func (w *worker) compareClocks(ctx context.Context, leases []string) {
	before := time.Now()
	now, err := w.renewals.step(ctx, leases[:1], "clock").Int64()
	if err != nil || now == 0 {
		return
	}
	ahead := time.Since(time.UnixMilli(1000*now - 1500)) // the step rounds up by one to two seconds
	if tolerance := 2*time.Second + time.Since(before); -tolerance < ahead && ahead < tolerance {
		ahead = 0
	}
	w.ahead.Store(int64(ahead))
}

// renew sets the heartbeat, which all slots share.
func (w *worker) renew(ctx context.Context, leases []string) error {
	return w.renewals.step(ctx, leases[:1], "renew", seconds(w.Lease)).Err()
}

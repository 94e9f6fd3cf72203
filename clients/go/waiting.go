package rmb

import (
	"context"
	"math"
	"time"
)

const (
	blockSeconds   = 2
	shortPause     = 200 * time.Millisecond
	cleanupTimeout = 2 * time.Second
)

// seconds rounds up, to at least 1.
func seconds(duration time.Duration) int64 {
	return int64(math.Max(1, math.Ceil(duration.Seconds())))
}

// pause sleeps, and returns false if ctx has ended.
func pause(ctx context.Context, duration time.Duration) bool {
	timer := time.NewTimer(duration)
	defer timer.Stop()
	select {
	case <-timer.C:
	case <-ctx.Done():
	}
	return ctx.Err() == nil
}

// cleanUp reports whether an action has succeeded within cleanupTimeout. A slower one goes on in the background.
func cleanUp(action func(context.Context) bool) bool {
	result := make(chan bool, 1)
	go func() {
		ctx, cancel := context.WithTimeout(context.Background(), silence)
		defer cancel()
		result <- action(ctx)
	}()
	select {
	case hasSucceeded := <-result:
		return hasSucceeded
	case <-time.After(cleanupTimeout):
		return false
	}
}

// endAfter returns a child of parent that is cancelled once other has ended and the delay has passed.
func endAfter(parent, other context.Context, delay time.Duration) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(parent)
	go func() {
		select {
		case <-other.Done():
			pause(ctx, delay)
			cancel()
		case <-ctx.Done():
		}
	}()
	return ctx, cancel
}

// withoutCancel is context.WithoutCancel for Go before 1.21.
type withoutCancel struct{ context.Context }

func (withoutCancel) Deadline() (time.Time, bool) { return time.Time{}, false }
func (withoutCancel) Done() <-chan struct{}       { return nil }
func (withoutCancel) Err() error                  { return nil }

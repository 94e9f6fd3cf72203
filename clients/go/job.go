package rmb

import (
	"context"
	"time"
)

// job is a request whose handler runs in a goroutine of its own, so that the slot can give up on it.
type job struct {
	Request
	OneWay             bool         `json:"one_way"`
	Attached           receivedFile `json:"file"`
	Now, Received, Exp int64
	cancel             context.CancelFunc // fires the signal
	signalled          time.Time          // when the watcher first saw the signal
	done               chan struct{}      // closed when outcome is set
	outcome            outcome
}

func (w *worker) start(running context.Context, entry string) *job {
	j := &job{Request: Request{Attempt: 1, began: time.Now()}, done: make(chan struct{})}
	err := parseEntry(entry, j)
	j.File = j.Attached.Path
	if j.Caller == "" {
		j.Caller = j.Source
	}
	if j.Received == 0 {
		j.Received = j.Now
	}
	// The gateway has rounded Now down.
	j.Deadline = time.Unix(j.Received+j.Exp+1, 0).Add(time.Duration(w.ahead.Load()))
	if j.Deadline.Before(j.began) { // a retried dead letter
		j.Deadline = time.Unix(j.began.Unix()+j.Exp+1, 0)
	}
	end := j.Deadline
	if j.OneWay || j.Exp <= 0 { // nobody waits, or a program has pushed it without a lifetime
		end = j.began.AddDate(1, 0, 0)
	}
	if limit := j.began.Add(w.Timeout); w.Timeout > 0 && limit.Before(end) {
		end = limit
	}
	var ctx context.Context = withoutCancel{running}
	j.signal, j.cancel = context.WithDeadline(ctx, end)
	if w.Timeout > 0 {
		ctx = j.signal
	}
	go func() {
		defer close(j.done)
		j.outcome = failed(codeFailed, failedText) // it stays if the handler calls runtime.Goexit
		if err != nil {
			j.outcome = w.unexpected(err, j.Request)
		} else if err := j.Attached.check(); err != nil {
			j.outcome = w.unusableFile(err, j.Request)
		} else {
			j.outcome = w.handle(ctx, j.Request, j.OneWay)
		}
	}()
	return j
}

func (w *worker) hasTimedOut(request Request) bool {
	return w.Timeout > 0 && time.Since(request.began) >= w.Timeout
}

// await reports whether the handler has returned before the timeout, and before the grace after both stop and signal.
// A grace of 0 or less never ends.
func (j *job) await(running context.Context, grace time.Duration, timeout <-chan time.Time) bool {
	for _, event := range []context.Context{running, j.signal} {
		select {
		case <-j.done:
			return true
		case <-timeout:
			return false
		case <-event.Done():
		}
	}
	var abandonment <-chan time.Time
	if grace > 0 {
		abandonment = time.After(grace)
	}
	select {
	case <-j.done:
		return true
	case <-timeout:
	case <-abandonment:
	}
	return false
}

// late returns the whole seconds since the signal. Only the watcher calls it.
func (j *job) late() int64 {
	if j.signalled.IsZero() {
		if j.signal.Err() != nil {
			j.signalled = time.Now()
		}
		return 0
	}
	return int64(time.Since(j.signalled).Seconds())
}

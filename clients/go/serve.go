package rmb

import (
	"context"
	"fmt"
	"log"
	"sync"
	"sync/atomic"
	"time"
)

// ServeOptions are the options of Serve. Nil gives the defaults.
type ServeOptions struct {
	// URL defaults to $RMB_REDIS.
	URL string
	// Concurrency is how many handlers run at once, up to 1000. The default is 1.
	Concurrency int
	// Lease is how long a crashed worker keeps its requests. The default is 30 seconds. A handler may run longer.
	Lease time.Duration
	// Timeout ends a handler's context, and gives the caller error 504. There is none by default.
	Timeout time.Duration
	// RetryTimeouts lets the Timeout only end the context. If the handler then fails, the request is retried.
	// If it succeeds, that is the result.
	RetryTimeouts bool
	// StopGrace is how long a stop waits for a handler whose request.Context() has ended; a negative one has no
	// limit. By default, a stop abandons only a handler whose Timeout has ended, after 25 seconds.
	StopGrace time.Duration
	// RetryOn selects the errors that count as RetryLater.
	RetryOn func(error) bool
	// MaxAttempts makes the error of that attempt final. By default, retries go on until the request expires.
	MaxAttempts int
	// OnError gets the errors that the worker survives, from several goroutines. The default logs them.
	OnError func(error)
}

type worker struct {
	ServeOptions
	command  string
	handler  Handler
	waits    *link
	finishes *link
	renewals *link        // an upload must not delay them
	idle     sync.Mutex   // held by the one free slot that waits in Redis
	busy     atomic.Int32 // the slots that need renewals
	jobs     sync.Map     // by lease list, the *job whose handler runs
	ahead    atomic.Int64 // the time.Duration by which this machine's clock is ahead of the gateway's
}

// Serve runs a handler for each request of a command, until ctx ends. It then waits for the running handlers, without
// cancelling them, and returns nil if it has delivered their responses.
//
// It waits while Redis is unreachable. At the start, a rejected login or a gateway that is too old is an error.
func Serve(ctx context.Context, command string, handler Handler, options *ServeOptions) error {
	w := &worker{command: command, handler: handler}
	if err := w.configure(options); err != nil {
		return err
	}
	target, err := parseURL(w.URL)
	if err != nil {
		return err
	}
	target.leaseSeconds = seconds(w.Lease)
	w.waits = newLink(target)
	defer w.waits.close()
	w.finishes = newLink(target)
	defer w.finishes.close()
	w.renewals = newLink(target)
	defer w.renewals.close()

	name := randomName()
	leases := make([]string, w.Concurrency)
	for index := range leases {
		leases[index] = fmt.Sprintf("rmb:lease:%s:%d:%s", name, index+1, command)
	}
	if err := w.register(ctx, leases); err != nil {
		return err
	}
	w.compareClocks(ctx, leases)
	if err := w.runSlots(ctx, leases); err != nil {
		return err // "leave" would requeue a started request without counting its attempt
	}
	cleanUp(func(ctx context.Context) bool { // if this fails, the leases expire
		return w.renewals.step(ctx, leases, "leave").Err() == nil
	})
	return nil
}

func (w *worker) configure(options *ServeOptions) error {
	if options != nil {
		w.ServeOptions = *options
	}
	if w.Concurrency == 0 {
		w.Concurrency = 1
	}
	if w.Lease == 0 {
		w.Lease = 30 * time.Second
	}
	if w.OnError == nil {
		w.OnError = func(err error) { log.Printf("rmb: serving %s: %s", w.command, logText(err)) }
	}
	switch {
	case w.command == "" || w.handler == nil:
		return invalid("Serve needs a command and a handler")
	case w.Concurrency < 1 || w.Concurrency > 1000:
		return invalid("Concurrency must be from 1 to 1000")
	case w.Timeout < 0 || w.MaxAttempts < 0:
		return invalid("Timeout and MaxAttempts must not be negative")
	case w.Lease < time.Second || w.Lease > 24*time.Hour:
		return invalid("Lease must be from time.Second to 24 * time.Hour")
	}
	return nil
}

// register waits for the gateway. It fails only if waiting would not help.
func (w *worker) register(ctx context.Context, leases []string) (failure error) {
	w.repeat(ctx, func() error {
		err := w.renew(ctx, leases)
		if isPermanent(err) {
			failure = unavailable(err)
			return nil
		}
		return err
	})
	return failure
}

func (w *worker) runSlots(ctx context.Context, leases []string) (failure error) {
	renewing, stopRenewing := context.WithCancel(context.Background())
	defer stopRenewing()
	go w.keepWatching(renewing, leases)
	go w.explainSlowStop(renewing, ctx)
	ended := make(chan error)
	for _, lease := range leases {
		go func(one slot) { ended <- one.run(ctx) }(slot{w, []string{lease}})
	}
	for range leases {
		if err := <-ended; err != nil {
			failure = err
		}
	}
	return failure
}

// explainSlowStop logs the handlers for which a stop waits. That is no error, so it does not go to OnError.
func (w *worker) explainSlowStop(ctx, running context.Context) {
	slow, cancel := endAfter(ctx, running, slowStop)
	defer cancel()
	<-slow.Done()
	w.jobs.Range(func(_, one any) bool {
		log.Printf("rmb: serving %s: the stop waits for the handler of request %s", w.command, one.(*job).UID)
		return true
	})
}

// repeat runs an action until it succeeds, and returns false if ctx ends first.
func (w *worker) repeat(ctx context.Context, action func() error) bool {
	reported := ""
	for delay := shortPause; ctx.Err() == nil; delay = time.Second {
		err := action()
		if err == nil {
			return true
		}
		if ctx.Err() == nil && err.Error() != reported {
			reported = err.Error()
			w.OnError(fmt.Errorf("waiting for the gateway: %w", err))
		}
		pause(ctx, delay)
	}
	return false
}

package rmb

import (
	"context"
	"errors"
	"fmt"
	"runtime/debug"
	"strings"
	"time"
	"unicode"
)

const (
	failedText  = "the handler failed: see the worker's log" // no details, because errors can travel unencrypted
	tooLongText = "the service took too long"
)

// Request is what a Handler gets.
type Request struct {
	Payload
	// Caller is the verified name of the calling site, or its id if no name is known.
	Caller string `json:"src_name"`
	// Source is the caller's twin id, with ":session" if it has one. Unlike a name, it never passes to another site.
	Source string `json:"src"`
	// UID is the same in each attempt.
	UID string `json:"ref"`
	// Attempt counts from 1.
	Attempt int `json:"attempt"`
	// Key is the idempotency key of a durable message, if it has one.
	Key string `json:"key"`
	// Traceparent is the caller's W3C trace context, if it has sent one.
	Traceparent string `json:"traceparent"`
	// File is the path of the message's verified file, if it has one. It is deleted after the handler has succeeded.
	File string `json:"-"`
	// Deadline is when the request expires, by this machine's clock. It does not end the Context of a one-way message.
	Deadline time.Time `json:"-"`
	signal   context.Context
	began    time.Time
}

// Context returns a context that ends when the caller cancels, a call's Deadline passes, or the command's Timeout ends.
func (r *Request) Context() context.Context {
	if r.signal == nil {
		return context.Background()
	}
	return r.signal
}

// Handler returns the result of a request; see Payload for the types.
// A panic, or an error other than a *ServiceError or a *RetryLater, gives the caller error 500.
//
// Its ctx is request.Context() if the command has a Timeout. Otherwise it never ends.
type Handler func(ctx context.Context, request *Request) (any, error)

// outcome is a handler's result, or else its error and its wish for a retry.
type outcome struct {
	result  content
	failure *ServiceError
	retry   *RetryLater
}

func failed(code int64, text string) outcome {
	return outcome{failure: &ServiceError{code, text}}
}

// response returns the entry for the gateway.
func (o outcome) response(to *job) []byte {
	fields := message{"err": o.failure}
	if o.failure == nil {
		fields = o.result.message()
	}
	fields["ref"] = to.UID
	fields["dst"] = to.Source
	return fields.encode()
}

func (w *worker) handle(ctx context.Context, request Request, oneWay bool) (handled outcome) {
	hasReturned := false
	defer func() {
		if !hasReturned {
			handled = w.unexpected(fmt.Errorf("panic: %v\n%s", recover(), debug.Stack()), request)
			if w.RetryTimeouts && w.hasTimedOut(request) {
				handled = w.retried(codeTooLong, &RetryLater{Reason: tooLongText}, request)
			}
		}
	}()
	copied := request // the handler may change it
	result, err := w.handler(ctx, &copied)
	if err != nil {
		_ = err.Error() // an error that is a nil pointer panics here, where it fails only this request
		handled = w.outcomeOf(err, request)
	} else if !oneWay { // otherwise the work is done, even if its result cannot be encoded
		if handled.result, err = contentOf(result); err != nil {
			handled = w.unexpected(err, request)
		}
	}
	hasReturned = true
	return handled
}

func (w *worker) outcomeOf(err error, request Request) outcome {
	var retry *RetryLater
	var failure *ServiceError
	switch signal := request.Context().Err(); {
	case errors.As(err, &retry):
	case errors.As(err, &failure):
		return outcome{failure: failure}
	case w.RetryTimeouts && w.hasTimedOut(request):
		w.OnError(fmt.Errorf("attempt %d of request %s timed out: %w", request.Attempt, request.UID, err))
		return w.retried(codeTooLong, &RetryLater{Reason: tooLongText}, request)
	case signal != nil && errors.Is(err, signal):
		return failed(codeTooLong, tooLongText)
	case w.RetryOn != nil && w.RetryOn(err):
		w.OnError(fmt.Errorf("attempt %d of request %s failed: %w", request.Attempt, request.UID, err))
		retry = &RetryLater{Reason: fmt.Sprintf("the service failed: %T", err)}
	default:
		return w.unexpected(err, request)
	}
	return w.retried(codeUnavailable, retry, request)
}

// retried asks for another attempt. If there is none, the caller gets this code.
func (w *worker) retried(code int64, retry *RetryLater, request Request) outcome {
	if w.MaxAttempts > 0 && request.Attempt >= w.MaxAttempts {
		return failed(code, fmt.Sprintf("%s (not retried: %d attempts)", retry.Reason, request.Attempt))
	}
	return outcome{failure: &ServiceError{code, retry.Reason}, retry: retry}
}

func (w *worker) unexpected(err error, request Request) outcome {
	w.OnError(fmt.Errorf("request %s failed: %w", request.UID, err))
	return failed(codeFailed, failedText)
}

// logText indents further lines and escapes control characters, because an error may quote a caller's text.
func logText(err error) string {
	var text strings.Builder
	for _, char := range fmt.Sprint(err) {
		switch {
		case char == '\n':
			text.WriteString("\n  ")
		case char == '\t' || unicode.IsGraphic(char):
			text.WriteRune(char)
		default:
			fmt.Fprintf(&text, `\u%04x`, char)
		}
	}
	return text.String()
}

package rmb

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"runtime/debug"
)

// failedText has no details, because errors travel unencrypted.
const failedText = "the handler failed: see the worker's log"

// Request is what a Handler gets.
type Request struct {
	Payload
	// Caller is the verified name of the calling site, or its id if no name is known.
	Caller string `json:"src_name"`
	// UID is the same in each attempt.
	UID string `json:"ref"`
	// Attempt counts from 1.
	Attempt int `json:"attempt"`
	// Key is the idempotency key of a durable message, if it has one.
	Key string `json:"key"`
}

// Handler returns the result of a request; see Payload for the types.
// A panic, or an error other than a *ServiceError or a *RetryLater, gives the caller error 500.
type Handler func(ctx context.Context, request *Request) (any, error)

// handle returns the response to an entry, and the handler's wish for a retry, if any.
func (w *worker) handle(ctx context.Context, entry string) (response []byte, retry *RetryLater) {
	var incoming struct {
		Request
		Src    string
		OneWay bool `json:"one_way"`
	}
	incoming.Attempt = 1
	err := json.Unmarshal([]byte(entry), &incoming)
	if incoming.Caller == "" {
		incoming.Caller = incoming.Src
	}
	var fields message
	if err == nil {
		fields, err = w.callHandler(ctx, incoming.Request, incoming.OneWay)
	}
	var failure *ServiceError
	switch {
	case errors.As(err, &retry):
		fields = message{"err": ServiceError{codeUnavailable, retry.Reason}}
	case errors.As(err, &failure):
		fields = message{"err": failure}
	case err != nil:
		w.OnError(fmt.Errorf("request %s failed: %w", incoming.UID, err))
		fields = message{"err": ServiceError{codeFailed, failedText}}
	}
	fields["ref"] = incoming.UID
	fields["dst"] = incoming.Src
	return fields.encode(), retry
}

func (w *worker) callHandler(ctx context.Context, request Request, oneWay bool) (fields message, err error) {
	defer func() {
		if fields == nil && err == nil { // only a panic leaves both unset
			err = fmt.Errorf("panic: %v\n%s", recover(), debug.Stack())
		}
	}()
	result, failure := w.handler(ctx, &request)
	if failure != nil {
		_ = failure.Error() // an error that is a nil pointer panics here, where it fails only this request
		return nil, failure
	}
	if oneWay { // the work is done, even if its result cannot be encoded
		return newMessage(nil)
	}
	return newMessage(result)
}

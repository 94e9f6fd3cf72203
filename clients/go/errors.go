package rmb

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/redis/go-redis/v9"
)

const (
	codeInvalid     = 400
	codeForbidden   = 403
	codeTimeout     = 408
	codeNoFile      = 415
	codeNoRoom      = 429
	codeCancelled   = 499
	codeFailed      = 500
	codeOldGateway  = 501
	codeUnavailable = 503
	codeTooLong     = 504
	codeNeverFits   = 507
)

// Error says why a request failed. Get it with errors.As.
type Error struct {
	Code    int64
	Message string
	// MayHaveRun is false only if the request has not run and will not run, so that it is safe to repeat.
	MayHaveRun bool
	// UID names a request that has timed out, for `rmb-peer where`. It is empty if the gateway does not say.
	UID   string
	cause error
}

func (e *Error) Error() string {
	return fmt.Sprintf("error %d: %s", e.Code, e.Message)
}

// Unwrap returns the error of the context or of Redis, if there is one.
func (e *Error) Unwrap() error {
	return e.cause
}

// ServiceError is the error of a Handler whose code and message the caller should get.
type ServiceError struct {
	Code    int64  `json:"code"`
	Message string `json:"message"`
}

func (e *ServiceError) Error() string {
	return e.Message
}

// RetryLater is the error of a Handler that wants the request again. Without a Delay, the gateway chooses one.
type RetryLater struct {
	Reason string
	Delay  time.Duration
}

func (e *RetryLater) Error() string {
	return e.Reason
}

var (
	errOldGateway = errors.New("the gateway is too old for this library: upgrade it to 0.12.0")
	errNoGateway  = errors.New("no gateway has used this database: start the gateway, or check the URL")
)

func invalid(message string) *Error {
	return &Error{Code: codeInvalid, Message: message}
}

func unavailable(cause error) *Error {
	if errors.Is(cause, errOldGateway) {
		return &Error{Code: codeOldGateway, Message: cause.Error()}
	}
	return &Error{Code: codeUnavailable, Message: "cannot use the gateway's Redis: " + cause.Error(), cause: cause}
}

// interrupted returns the error for a request whose context has ended.
func interrupted(ctx context.Context, mayHaveRun bool) *Error {
	if ctx.Err() == context.Canceled {
		return &Error{Code: codeCancelled, Message: "the request was cancelled, or the client was closed", MayHaveRun: mayHaveRun, cause: ctx.Err()}
	}
	return &Error{Code: codeTimeout, Message: "no response before the timeout", MayHaveRun: mayHaveRun, cause: ctx.Err()}
}

// notSent returns the error for a request whose context has ended before it was sent.
func notSent(ctx context.Context, reason string) *Error {
	if ctx.Err() == context.Canceled {
		return interrupted(ctx, false)
	}
	return &Error{Code: codeUnavailable, Message: "not sent before the timeout: " + reason, cause: ctx.Err()}
}

// isPermanent reports whether waiting would not help.
func isPermanent(err error) bool {
	return errors.Is(err, errOldGateway) || hasRedisCode(err, "WRONGPASS", "NOAUTH", "NOPERM")
}

func hasRedisCode(err error, codes ...string) bool {
	for _, code := range codes {
		if redis.HasErrorPrefix(err, code) {
			return true
		}
	}
	return false
}

package rmb

import (
	"context"
	"log"
)

// Caller has the methods that a *Client and a Fake share. Let your code take one, so that tests need no network.
type Caller interface {
	Call(ctx context.Context, site, command string, payload any, options *CallOptions) (Payload, error)
	CallMany(ctx context.Context, sites []string, command string, payload any, options *CallOptions) ([]Outcome, error)
	Send(ctx context.Context, site, command string, payload any, options *SendOptions) (Receipt, error)
}

var _, _ Caller = (*Client)(nil), Fake(nil)

// Fake is a Caller for tests. It runs a command's handler at once and once, for any site, and ignores the options.
type Fake map[string]Handler

// Call runs the handler with the caller "test", and encodes payloads and errors as a worker does.
func (f Fake) Call(ctx context.Context, _, command string, payload any, _ *CallOptions) (Payload, error) {
	return f.run(ctx, command, payload, false)
}

// CallMany runs the handler for each site.
func (f Fake) CallMany(ctx context.Context, sites []string, command string, payload any, _ *CallOptions) ([]Outcome, error) {
	outcomes := make([]Outcome, len(sites))
	for index, site := range sites {
		result, err := f.run(ctx, command, payload, false)
		outcomes[index] = Outcome{site, result, err}
	}
	return outcomes, nil
}

// Send runs the handler. Unlike a Client, it returns the handler's error.
func (f Fake) Send(ctx context.Context, _, command string, payload any, _ *SendOptions) (Receipt, error) {
	_, err := f.run(ctx, command, payload, true)
	return Receipt{randomName(), "accepted"}, err
}

func (f Fake) run(ctx context.Context, command string, payload any, oneWay bool) (Payload, error) {
	sent, err := contentOf(payload)
	if err != nil {
		return Payload{}, err
	}
	if f[command] == nil {
		return Payload{}, &Error{Code: 404, Message: "the fake has no handler for " + command}
	}
	w := &worker{handler: f[command], ServeOptions: ServeOptions{OnError: func(err error) { log.Print(err) }}}
	deadline, _ := ctx.Deadline()
	request := Request{Payload: sent.Payload, Caller: "test", Source: "test", UID: randomName(), Attempt: 1, Deadline: deadline, signal: ctx}
	handled := w.handle(ctx, request, oneWay)
	return handled.result.Payload, response{Err: handled.failure}.failure()
}

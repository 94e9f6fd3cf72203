package rmb

import (
	"context"
	"io"
	"log"
	"os"
	"path/filepath"
	"time"
)

// Caller has the methods that a *Client and a Fake share. Let your code take one, so that tests need no network.
type Caller interface {
	Call(ctx context.Context, site, command string, payload any, options *CallOptions) (Payload, error)
	CallMany(ctx context.Context, sites []string, command string, payload any, options *CallOptions) ([]Outcome, error)
	Send(ctx context.Context, site, command string, payload any, options *SendOptions) (Receipt, error)
}

var _, _ Caller = (*Client)(nil), Fake(nil)

// Fake is a Caller for tests. It runs a command's handler at once and once, for any site.
// Of the options, only Key, Traceparent, Keep, File and a call's Timeout apply. Commands have no Timeout.
// It remembers nothing: for repeated keys, times and cancellations, use a FakeGateway.
type Fake map[string]Handler

// Call runs the handler with the caller "test", and encodes payloads and errors as a worker does.
func (f Fake) Call(ctx context.Context, site, command string, payload any, options *CallOptions) (Payload, error) {
	call, err := newCall(ctx, site, command, nil, options)
	if err != nil {
		return Payload{}, err
	}
	return f.run(ctx, command, payload, call, call.expires)
}

// CallMany runs the handler for each site.
func (f Fake) CallMany(ctx context.Context, sites []string, command string, payload any, options *CallOptions) ([]Outcome, error) {
	outcomes := make([]Outcome, len(sites))
	for index, site := range sites {
		result, err := f.Call(ctx, site, command, payload, options)
		outcomes[index] = Outcome{site, result, err}
	}
	return outcomes, nil
}

// Send runs the handler. Unlike a Client, it returns the handler's error.
func (f Fake) Send(ctx context.Context, site, command string, payload any, options *SendOptions) (Receipt, error) {
	durable, err := newFakeDurable(ctx, site, command, options)
	if err != nil {
		return Receipt{}, err
	}
	_, err = f.run(ctx, command, payload, durable, time.Now().Add(options.keep()))
	return Receipt{durable.ref, "accepted"}, err
}

// newFakeDurable reads the message's file at once, because the caller may then delete it.
func newFakeDurable(ctx context.Context, site, command string, options *SendOptions) (*request, error) {
	durable, err := newDurable(ctx, site, command, nil, options)
	if err != nil || options == nil || options.File == "" {
		return durable, err
	}
	file, _, err := openRegular(options.File)
	if err != nil {
		return nil, err
	}
	defer file.Close()
	durable.content, err = io.ReadAll(file)
	return durable, err
}

func (f Fake) run(ctx context.Context, command string, payload any, r *request, deadline time.Time) (Payload, error) {
	sent, err := contentOf(payload)
	if err != nil {
		return Payload{}, err
	}
	ctx, cancel := context.WithDeadline(ctx, deadline)
	defer cancel()
	if ctx.Err() != nil {
		return Payload{}, notSent(ctx, "it had passed already")
	}
	if r.isDurable { // an accepted message outlives its sender's context, and a running one its Keep
		ctx = withoutCancel{ctx}
	}
	if f[command] == nil {
		return Payload{}, &Error{Code: 404, Message: "the fake has no handler for " + command}
	}
	w := &worker{handler: f[command], ServeOptions: ServeOptions{OnError: func(err error) { log.Print(err) }}}
	request := Request{Payload: sent.Payload, Caller: "test", Source: "test", UID: r.ref, Attempt: 1, Deadline: deadline, signal: ctx}
	request.Key, _ = r.fields["key"].(string)
	request.Traceparent, _ = r.fields["traceparent"].(string)
	if r.content != nil {
		directory, err := os.MkdirTemp("", "rmb-fake-")
		if err != nil {
			return Payload{}, err
		}
		defer os.RemoveAll(directory)
		request.File = filepath.Join(directory, "file")
		if err := os.WriteFile(request.File, r.content, 0o600); err != nil {
			return Payload{}, err
		}
	}
	handled := w.handle(withoutCancel{ctx}, request, r.isDurable)
	if ctx.Err() != nil {
		return Payload{}, interrupted(ctx, true)
	}
	return handled.result.Payload, response{Err: handled.failure}.failure()
}

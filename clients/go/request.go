package rmb

import (
	"context"
	"strings"
	"time"
)

const (
	defaultTimeout = 30 * time.Second
	defaultKeep    = 7 * 24 * time.Hour
	// Only the gateway knows the silent members of a group. It names them a few seconds after the request expires.
	reportTime    = 5 * time.Second
	reportTimeMax = 10 * time.Second
)

// CallOptions are the options of Call and CallMany. Nil gives the defaults.
type CallOptions struct {
	// Timeout defaults to the context's deadline, or to 30 seconds if there is none.
	Timeout time.Duration
	// FailFast fails the call if the site is offline, instead of waiting for it.
	FailFast bool
	// NeedWorker fails the call if no worker serves the command.
	NeedWorker bool
	// ExplainTimeout waits up to 10 seconds after Timeout for the gateway's error 504, which names the cause.
	ExplainTimeout bool
	// Traceparent is the W3C trace context for the handler.
	Traceparent string
}

// SendOptions are the options of Send. Nil gives the defaults.
type SendOptions struct {
	// Timeout limits the wait for the receipt, and has the same default as for a call.
	Timeout time.Duration
	// Keep is how long the message may wait for the site. The default is seven days.
	Keep time.Duration
	// Key is an idempotency key: the site delivers only the first message that has it.
	Key string
	// OrderingKey keeps the message in order only with those that have the same one.
	OrderingKey string
	// Traceparent is the W3C trace context for the handler.
	Traceparent string
	// NotBefore makes the message wait at the site until this time, which must be within Keep. Zero means at once.
	NotBefore time.Time
	// Replace puts the message in the place of the waiting one with its Key.
	// If that one has started, this one becomes a dead letter.
	Replace bool
	// Supersede cancels the earlier messages with its Key. This one runs even if one of them has. It excludes Replace.
	Supersede bool
	// File is the path of a file of any size. A copy travels with the message.
	// Timeout begins after the copy, and grows by a second per 10 MB. The context's deadline covers the copy too.
	File string
}

// request is a message for a site or a group.
type request struct {
	ref       string
	fields    message
	isDurable bool
	content   []byte        // of its file, in a fake; otherwise nil
	expires   time.Time     // it is not pushed after this time
	grace     time.Duration // how much longer the caller waits for responses
}

func newRequest(ctx context.Context, site, command string, payload any, timeout time.Duration, traceparent string) (*request, error) {
	sent, err := contentOf(payload)
	if err != nil {
		return nil, err
	}
	fields := sent.message()
	if traceparent != "" {
		fields["traceparent"] = traceparent
	}
	ref := randomName()
	fields["ref"] = ref
	fields["dst"] = site
	fields["cmd"] = command
	deadline, hasDeadline := ctx.Deadline()
	if timeout == 0 && !hasDeadline {
		timeout = defaultTimeout
	}
	expires := time.Now().Add(timeout)
	if hasDeadline && (timeout == 0 || deadline.Before(expires)) {
		expires = deadline
	}
	return &request{ref: ref, fields: fields, expires: expires}, nil
}

func newCall(ctx context.Context, site, command string, payload any, options *CallOptions) (*request, error) {
	if options == nil {
		options = &CallOptions{}
	}
	call, err := newRequest(ctx, site, command, payload, options.Timeout, options.Traceparent)
	if err != nil {
		return nil, err
	}
	var tags []string
	if options.FailFast {
		tags = append(tags, "fail-fast")
	}
	if options.NeedWorker {
		tags = append(tags, "need-worker")
	}
	if tags != nil {
		call.fields["tag"] = strings.Join(tags, ",")
	}
	if options.ExplainTimeout {
		call.grace = reportTimeMax
	}
	if isGroup(site) {
		call.leaveTimeForReport(ctx)
	}
	return call, nil
}

// leaveTimeForReport lets a group's request expire before the context does, unless that takes over half of its time.
func (r *request) leaveTimeForReport(ctx context.Context) {
	r.grace = reportTimeMax
	deadline, hasDeadline := ctx.Deadline()
	latest := deadline.Add(-reportTime)
	if hasDeadline && latest.Before(r.expires) && time.Until(latest) > reportTime {
		r.expires = latest
	}
}

func newDurable(ctx context.Context, site, command string, payload any, options *SendOptions) (*request, error) {
	if options == nil {
		options = &SendOptions{}
	}
	if options.Keep < 0 {
		return nil, invalid("Keep must not be negative")
	}
	durable, err := newRequest(ctx, site, command, payload, options.Timeout, options.Traceparent)
	if err != nil {
		return nil, err
	}
	durable.isDurable = true
	durable.fields["one_way"] = options.oneWay()
	durable.fields["receipt"] = "accepted"
	durable.fields["exp"] = 0
	durable.fields["keep"] = seconds(options.keep())
	if options.Key != "" {
		durable.fields["key"] = options.Key
	}
	if options.OrderingKey != "" {
		durable.fields["ordering_key"] = options.OrderingKey
	}
	return durable, nil
}

func (o *SendOptions) keep() time.Duration {
	if o == nil || o.Keep == 0 {
		return defaultKeep
	}
	return o.Keep
}

func (o *SendOptions) oneWay() any {
	fields := message{}
	if !o.NotBefore.IsZero() {
		fields["not_before"] = o.NotBefore.UTC().Format(time.RFC3339Nano)
	}
	if o.Replace {
		fields["replace"] = true
	}
	if o.Supersede {
		fields["supersede"] = true
	}
	if o.File != "" {
		fields["file"] = true // a gateway without files rejects this, but would ignore the field of that name
	}
	if len(fields) == 0 {
		return true
	}
	return fields
}

// encode returns the entry to push, given the gateway's time.
func (r *request) encode(replyList string, now int64) []byte {
	if r.fields["ret"] == nil {
		r.fields["ret"] = replyList
	}
	r.fields["now"] = now
	if !r.isDurable {
		r.fields["exp"] = seconds(time.Until(r.expires))
	}
	return r.fields.encode()
}

func isGroup(site string) bool {
	return strings.HasPrefix(site, "@")
}

package rmb

import (
	"bytes"
	"context"
	"fmt"
	"sort"
	"sync"
	"time"
)

const (
	codeKeyTaken        = 409
	keepMax             = 30 * 24 * time.Hour
	hasRunText          = "the last message with this key has already run"
	stillSupersedesText = "Earlier messages with this key are cancelled, unless they equal this one"
)

// Canceller is a Caller that can also cancel, as a *Client and a *FakeGateway can.
type Canceller interface {
	Caller
	Cancel(ctx context.Context, uid string, options *CancelOptions) ([]CancelResult, error)
	CancelKey(ctx context.Context, site, key string, options *CancelOptions) (CancelResult, error)
}

var _, _ Canceller = (*Client)(nil), (*FakeGateway)(nil)

// FakeGateway is a Fake that treats keys, times, replacements and cancellations as gateways do. A key never expires.
type FakeGateway struct {
	Fake
	mutex       sync.Mutex // guards the fields below, and the state of the messages
	sent        []*sentMessage
	generations map[siteAndKey]generation
}

type siteAndKey struct{ site, key string }

type generation struct {
	number   int
	finished *CancelResult // set if the key's last message has run, and only cancellations have followed
}

type sentMessage struct {
	SendOptions
	*request
	site, command string
	payload       Payload
	first         *sentMessage // the message that it repeats, or itself
	isWaiting     bool
	holdsKey      bool
	hasRun        bool
	row           Row
}

// Send runs the handler, unless the message is a repeat or its time is still to come.
// Unlike a Client, it returns the error that would make the message a dead letter.
func (g *FakeGateway) Send(ctx context.Context, site, command string, payload any, options *SendOptions) (Receipt, error) {
	one, err := newSentMessage(ctx, site, command, payload, options)
	if err != nil {
		return Receipt{}, err
	}
	if err := g.add(one); err != nil {
		return Receipt{}, err
	}
	return Receipt{one.ref, "accepted"}, g.runIfDue(ctx, one, time.Now())
}

// RunScheduled runs the waiting messages that are due at a time, or all if that is zero. It stops at the first error.
func (g *FakeGateway) RunScheduled(ctx context.Context, until time.Time) error {
	g.mutex.Lock()
	sent := append([]*sentMessage(nil), g.sent...)
	g.mutex.Unlock()
	sort.SliceStable(sent, func(a, b int) bool { return sent[a].NotBefore.Before(sent[b].NotBefore) })
	for _, one := range sent {
		if err := g.runIfDue(ctx, one, until); err != nil {
			return err
		}
	}
	return nil
}

// Cancel removes a waiting message. The UID of a repeat leaves the first message.
func (g *FakeGateway) Cancel(_ context.Context, uid string, options *CancelOptions) ([]CancelResult, error) {
	if _, err := uidTarget(uid, options); err != nil {
		return nil, err
	}
	g.mutex.Lock()
	defer g.mutex.Unlock()
	for _, one := range g.sent {
		if one.ref == uid && one.first.isWaiting {
			return []CancelResult{g.cancelWaiting(one)}, nil
		}
	}
	return []CancelResult{{UID: uid, Outcome: "unknown", MayHaveRun: true}}, nil
}

// CancelKey removes the waiting message with this key.
func (g *FakeGateway) CancelKey(_ context.Context, site, key string, options *CancelOptions) (CancelResult, error) {
	if _, err := keyTarget(site, key); err != nil {
		return CancelResult{}, err
	}
	g.mutex.Lock()
	defer g.mutex.Unlock()
	result := g.cancelHolder(site, key)
	if !options.isInOrder() {
		return result, nil
	}
	finished := g.generations[siteAndKey{site, key}].finished
	if result.Outcome == "finished" {
		finished = &result
	}
	g.beginGeneration(site, key, finished)
	if finished != nil {
		return *finished, nil
	}
	return result, nil
}

func (g *FakeGateway) cancelHolder(site, key string) CancelResult {
	switch holder := g.holderOf(site, key); {
	case holder == nil:
		return CancelResult{Site: site, Outcome: "unknown", MayHaveRun: true}
	case holder.isWaiting:
		return g.cancelWaiting(holder)
	default:
		return CancelResult{holder.ref, site, "finished", hasRunText, true}
	}
}

func (g *FakeGateway) cancelWaiting(one *sentMessage) CancelResult {
	if one.first != one {
		return CancelResult{one.ref, one.site, "unconfirmed", "it only repeated the key of " + one.first.ref + ": cancel that one", true}
	}
	one.remove()
	return CancelResult{UID: one.ref, Site: one.site, Outcome: "removed", MayHaveRun: g.hasVersionRun(one.site, one.Key)}
}

func (g *FakeGateway) hasVersionRun(site, key string) bool {
	for _, one := range g.sent {
		if one.hasRun && key != "" && one.site == site && one.Key == key {
			return true
		}
	}
	return false
}

// beginGeneration removes the key's waiting message, and frees the key.
func (g *FakeGateway) beginGeneration(site, key string, finished *CancelResult) {
	if holder := g.holderOf(site, key); holder != nil {
		holder.remove()
	}
	if g.generations == nil {
		g.generations = map[siteAndKey]generation{}
	}
	name := siteAndKey{site, key}
	g.generations[name] = generation{g.generations[name].number + 1, finished}
}

// add lets a message wait, unless it is a repeat. It fails if either gateway would reject it.
func (g *FakeGateway) add(one *sentMessage) error {
	g.mutex.Lock()
	defer g.mutex.Unlock()
	one.first = one
	if one.Supersede && !one.repeatsVersion(g.holderOf(one.site, one.Key)) {
		g.beginGeneration(one.site, one.Key, nil)
	}
	if err := one.checkTime(); err != nil {
		return err
	}
	name := siteAndKey{one.site, one.Key}
	if number := g.generations[name].number; number > 0 {
		g.generations[name] = generation{number: number}
		one.fields["key"] = fmt.Sprintf("%s#%016x", one.Key, number)
	}
	switch first := g.holderOf(one.site, one.Key); {
	case first == nil:
	case first.command != one.command:
		return &Error{Code: codeKeyTaken, Message: "the key was already used for another command"}
	case one.repeats(first):
		one.first = first
	case first.isWaiting:
		first.remove()
	default:
		return &Error{Code: codeKeyTaken, Message: "a worker has already had the message that this one was to replace"}
	}
	one.isWaiting = one.first == one
	one.holdsKey = one.isWaiting && one.Key != ""
	one.setState("scheduled")
	g.sent = append(g.sent, one)
	return nil
}

func (g *FakeGateway) holderOf(site, key string) *sentMessage {
	for _, one := range g.sent {
		if one.holdsKey && one.site == site && one.Key == key {
			return one
		}
	}
	return nil
}

func (g *FakeGateway) runIfDue(ctx context.Context, one *sentMessage, until time.Time) error {
	if !until.IsZero() && one.NotBefore.After(until) {
		return nil
	}
	g.mutex.Lock()
	wasWaiting := one.isWaiting
	one.isWaiting = false
	if wasWaiting {
		one.hasRun = true
		one.setState("delivered")
	}
	g.mutex.Unlock()
	if !wasWaiting {
		return nil
	}
	_, err := g.run(withoutCancel{ctx}, one.command, one.payload, one.request, time.Now().Add(one.keep()))
	g.mutex.Lock()
	defer g.mutex.Unlock()
	one.setState("handled")
	if err != nil {
		one.row.State, one.row.Work, one.row.Why = "failed", "failed", err.Error()
	}
	return err
}

// newSentMessage fails if the message is malformed, or its context has ended.
func newSentMessage(ctx context.Context, site, command string, payload any, options *SendOptions) (*sentMessage, error) {
	if options == nil {
		options = &SendOptions{}
	}
	sent, err := contentOf(payload)
	if err != nil {
		return nil, err
	}
	sent.Data = append([]byte(nil), sent.Data...) // the caller may reuse its buffer
	durable, err := newFakeDurable(ctx, site, command, options)
	switch {
	case err != nil:
		return nil, err
	case ctx.Err() != nil:
		return nil, notSent(ctx, "it had passed already")
	case options.Keep > keepMax:
		return nil, invalid("Keep must be within 30 days")
	case options.Replace && options.Key == "":
		return nil, invalid("a replacement needs a key")
	case options.Supersede && (options.Replace || options.Key == ""):
		return nil, invalid("Supersede needs a key, and excludes Replace")
	}
	return &sentMessage{SendOptions: *options, request: durable, site: site, command: command, payload: sent.Payload}, nil
}

func (m *sentMessage) checkTime() error {
	switch {
	case time.Until(m.NotBefore) <= m.keep():
		return nil
	case m.Supersede:
		return invalid("NotBefore must be within Keep. " + stillSupersedesText)
	default:
		return invalid("NotBefore must be within Keep")
	}
}

func (m *sentMessage) repeats(first *sentMessage) bool {
	return !m.Replace || first.Replace && m.equals(first)
}

func (m *sentMessage) repeatsVersion(last *sentMessage) bool {
	return last != nil && last.Supersede && last.row.State != "failed" && m.equals(last)
}

func (m *sentMessage) equals(other *sentMessage) bool {
	isSameFile := (m.content == nil) == (other.content == nil) && bytes.Equal(m.content, other.content)
	return isSameFile && m.command == other.command && bytes.Equal(m.payload.Data, other.payload.Data) && m.NotBefore.Equal(other.NotBefore)
}

func (m *sentMessage) remove() {
	if m.isWaiting || m.row.State == "failed" {
		m.setState("cancelled")
	}
	m.isWaiting = false
	m.holdsKey = false
}

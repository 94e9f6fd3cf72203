// Package rmb calls and serves commands through the Redis of an rmb-peer gateway. Begin with NewClient or Serve.
package rmb

import (
	"context"
	"sync"
)

// Client makes any number of concurrent calls on two connections. Share one between all goroutines.
type Client struct {
	outbox    *outbox
	inbox     *inbox
	open      context.Context // ends at Close
	cancel    context.CancelFunc
	exchanges sync.RWMutex // each exchange holds a read lock, so that Close can wait for them
	started   sync.Once

	unconfirmed unconfirmed
}

// NewClient returns a client that connects at its first request. An empty URL stands for $RMB_REDIS.
func NewClient(url string) (*Client, error) {
	target, err := parseURL(url)
	if err != nil {
		return nil, err
	}
	replyList := newReplyList()
	client := &Client{outbox: newOutbox(target, replyList), inbox: newInbox(target, replyList)}
	client.open, client.cancel = context.WithCancel(context.Background())
	return client, nil
}

func newReplyList() string {
	return "rmb-call.lib." + randomName() // the gateway gives lists with this prefix an expiry
}

// Close cancels the open calls, and closes the connections. It always returns nil.
func (c *Client) Close() error {
	c.cancel()
	c.exchanges.Lock()
	defer c.exchanges.Unlock()
	c.inbox.link.close()
	c.outbox.close()
	return nil
}

// exchange sends a request, and returns one response for each site. With an error, it returns those that have arrived.
func (c *Client) exchange(ctx context.Context, r *request) ([]response, error) {
	c.exchanges.RLock()
	defer c.exchanges.RUnlock()
	if c.open.Err() != nil {
		return nil, interrupted(c.open, false)
	}
	c.start()
	ctx, release := endAfter(ctx, c.open, 0)
	defer release()
	ctx, cancel := context.WithDeadline(ctx, r.expires.Add(r.grace))
	defer cancel()

	complete := c.inbox.expect(r.ref)
	err := c.pushAndWait(ctx, r, complete)
	return c.inbox.collect(r.ref), err
}

func (c *Client) start() {
	c.started.Do(func() {
		go c.outbox.run(c.open)
		go c.inbox.run(c.open)
	})
}

func (c *Client) pushAndWait(ctx context.Context, r *request, complete <-chan struct{}) error {
	pushed, err := c.outbox.push(ctx, r)
	if err != nil {
		return err
	}
	c.inbox.wake()
	select {
	case <-complete:
		return nil
	case <-ctx.Done():
		failure := c.outbox.withdraw(ctx, pushed)
		failure.Message += c.inbox.explanation()
		return failure
	}
}
